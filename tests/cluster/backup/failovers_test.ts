/**
 * Tests that the WAL archive stays complete through many failovers under write load. The load is a ledger: clients that
 * insert numbered rows, and remember when each was sent and acknowledged. The steps run in order on one archive.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`. A
 * cluster takes its first backup by itself. A preview is a temporary read-only server that is restored from the
 * archive.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertGreaterOrEqual } from "@std/assert";
import { join } from "node:path";
import { formatLsn, numbersBetween, present } from "../../../base/mod.ts";
import { headOfHistory } from "../../../pg/backup/archive/mod.ts";
import { segmentOf, walSegmentName } from "../../../pg/instance/mod.ts";
import { accessRepository } from "../../../server/backup/repository/repository.ts";
import { findRestorePlan } from "../../../server/backup/restore/find_plan.ts";
import type { NodeConfig } from "../../../server/platform/config/node_config.ts";
import {
  assertHasRows,
  assertLedgerAt,
  createTestRepository,
  currentLedgerTime,
  finishSegments,
  type LedgerTime,
  type TestRepository,
  untilRestorable,
  withPreview,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { type Ledger, type PgCluster, type PgNode, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";
import { step } from "../../kits/steps.ts";
import { NO_SCHEDULED_VERIFY } from "./support.ts";

/** Twenty rounds cover each fault with the repository both available and blocked. A round takes some seconds. */
const FAILOVERS = Number(Deno.env.get("FAILOVERS") ?? 20);
const ROWS_BETWEEN_FAULTS = 5;
/** Small enough that PostgreSQL recycles WAL during the test. */
const PARAMETERS = { wal_keep_size: "32MB", max_wal_size: "64MB", shared_buffers: "16MB" };

Deno.test(`the archive is complete after ${FAILOVERS} failovers, some with the repository blocked`, async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...repository.flags, ...NO_SCHEDULED_VERIFY };

  const writtenRows = await withPgCluster({ flags, parameters: PARAMETERS }, async (cluster) => {
    await untilRestorable(cluster);
    await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 50 });
    const markedTimes = await failOverRepeatedly(cluster, repository, ledger);

    await step(t, "no WAL is missing, so the first backup is still the only one", async () => {
      const { archive, backups } = await untilRestorable(cluster);

      assertEquals(archive?.gaps, []);
      assertEquals(backups.length, 1);
    });

    await t.step("a restore to a time before or during a failover has exactly the rows of that time", async () => {
      for (const time of markedTimes) {
        const command = `pgraft restore --preview --to ${time.iso}`;
        await withPreview(cluster.node(1), command, (session) => assertLedgerAt(session, ledger.rows(), time));
      }
    });
    return ledger.rows();
  });

  await runWalSteps(t, repository);

  await t.step("a restored cluster has every acknowledged row", async () => {
    // The key was lost with the cluster, hence --unverified.
    const command = "pgraft restore --to latest --unverified";

    await withRestoredCluster({ flags, size: 1 }, command, (restored) => assertHasRows(restored, writtenRows));
  });
});

async function switchOverOrCrash(primary: PgNode): Promise<void> {
  const response = await post(primary, "/v1/switchover", {});
  if (response.kind !== "ok") primary.killPostmaster();
}

/** Ways to take the primary out of service. */
const FAULTS: readonly ((primary: PgNode) => unknown)[] = [
  (primary) => primary.killPostmaster(),
  switchOverOrCrash,
  (primary) => primary.kill(),
  (primary) => primary.freeze(),
  (primary) => primary.freezePostgres(),
];

interface Round {
  readonly injectFault: (primary: PgNode) => unknown;
  readonly blocksRepository: boolean;
  readonly switchesWalSegment: boolean;
  readonly marksTimeBeforeFault: boolean;
  readonly marksTimeDuringFailover: boolean;
}

/**
 * The conditions repeat with different periods, so that the rounds combine them in many ways. The remainders are
 * arbitrary. A marked time is later used as a recovery target.
 */
function planRound(number: number): Round {
  return {
    injectFault: present(FAULTS[number % FAULTS.length], "a fault"),
    // The last 8 of every 20 rounds.
    blocksRepository: number % 20 >= 12,
    switchesWalSegment: number % 3 === 0,
    marksTimeBeforeFault: number % 7 === 6,
    marksTimeDuringFailover: number % 7 === 2,
  };
}

/** Runs all rounds, and leaves a healthy cluster without load. Returns the times that the rounds have marked. */
async function failOverRepeatedly(
  cluster: PgCluster,
  repository: TestRepository,
  ledger: Ledger,
): Promise<LedgerTime[]> {
  const markedTimes: LedgerTime[] = [];
  for (const round of numbersBetween(0, FAILOVERS).map(planRound)) {
    await repository.setBlocked(round.blocksRepository);
    await cluster.settled();
    if (round.switchesWalSegment) await finishSegments(cluster, 1).catch(() => {});
    await ledger.untilAcknowledged(ROWS_BETWEEN_FAULTS);

    if (round.marksTimeBeforeFault) markedTimes.push(currentLedgerTime());
    const { primary, epoch } = await cluster.settled();
    await round.injectFault(primary);
    if (round.marksTimeDuringFailover) markedTimes.push(currentLedgerTime());
    await cluster.untilWritable(epoch);

    primary.thaw();
    const hasExited = primary.agent.process().status() !== null;
    if (hasExited) primary.restart();
  }

  await ledger.untilAcknowledged(ROWS_BETWEEN_FAULTS);
  await ledger.stop();
  await repository.setBlocked(false);
  await cluster.settled();
  await finishSegments(cluster, 1);
  return markedTimes;
}

/** Opens a directory as a repository, which needs none of a node's backup settings. */
function openRepository({ path }: TestRepository): ReturnType<typeof accessRepository> {
  return accessRepository(path, {} as NodeConfig["backup"], new AbortController().signal);
}

type RestorePlan = Awaited<ReturnType<typeof findRestorePlan>>["plan"];

/** Has pg_waldump verify the checksum and the back link of each record that a restore would replay. */
async function assertWalIsReadable({ backup, wal, stretch: { endLsn } }: RestorePlan, dir: string): Promise<void> {
  // pg_waldump reads the files of one timeline, so all segments are named after the last.
  const { timeline } = headOfHistory(wal.history);
  const endSegment = segmentOf(endLsn, wal.segmentBytes);
  for (const segment of numbersBetween(segmentOf(backup.startLsn, wal.segmentBytes), endSegment)) {
    const name = walSegmentName(timeline, segment, wal.segmentBytes);
    await Deno.writeFile(join(dir, name), await wal.readSegment(segment, endLsn));
  }

  const range = ["-s", formatLsn(backup.startLsn), "-e", formatLsn(endSegment * wal.segmentBytes)];
  const args = ["--stats", "-p", dir, "-t", String(timeline), ...range];
  const { success, stderr } = await new Deno.Command(findProgram("pg_waldump"), { args }).output();
  assert(success, new TextDecoder().decode(stderr));
}

/** Runs the steps that read the archived WAL directly, as a restore to the latest state would. */
async function runWalSteps(t: Deno.TestContext, repository: TestRepository): Promise<void> {
  using access = await openRepository(repository);
  // No keys are given, so the objects are read unverified. Neither an archive nor a backup is chosen by hand.
  const { plan } = await findRestorePlan(access, [], {
    oldKeys: false,
    unverified: true,
    to: { kind: "latest" },
    archive: null,
    from: null,
  });

  await step(t, "the WAL is one unbroken range", () => {
    assertEquals(plan.wal.stretches.length, 1);
  });

  await step(t, "the WAL has a timeline for each failover since the backup", () => {
    const lastTimeline = headOfHistory(plan.wal.history).timeline;

    // The history has the first timeline, and at least one more for each failover.
    assertGreater(plan.wal.history.length, FAILOVERS);
    assertGreaterOrEqual(lastTimeline - plan.backup.timeline, FAILOVERS);
  });

  await step(t, "pg_waldump accepts every record", () => assertWalIsReadable(plan, repository.root));
}
