/**
 * Tests that a clone of a cluster, booted from a disk snapshot, cannot damage the archive of the live cluster.
 *
 * An archive is one cluster's backups and WAL within the repository. The cluster owns it through a claim, an object
 * that it renews periodically. A clone shares the repository but has no network. Only the live cluster writes to the
 * table `real`, and only the clone has the table `rehearsed`. The steps of each test run in order on one cluster.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`. A
 * preview is a temporary read-only server that is restored from the archive.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  flagsOfNode,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  type TestRepository,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { step } from "../../kits/steps.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";
import { ClonedMachine } from "./cloned_machine.ts";
import { EXIT_FAILURE, firstStandby, NO_SCHEDULED_VERIFY, queryPreview, restorableArchiveId } from "./support.ts";

/** The programs that isolate a clone. */
const CLONE_PROGRAMS = ["unshare", "ip"];
/** An arbitrary number of rows for the table `real`. */
const ROW_COUNT = "3000";
const COUNT_ROWS = "select count(*) from real";

const chooseArchiveMessage = (archive: string | undefined): RegExp =>
  new RegExp(`with --archive:[^]*archive ${archive}: `);

/** Defines a test on a live cluster that has a first backup and the empty table `real`. */
function testOnLiveCluster(
  name: string,
  run: (t: Deno.TestContext, live: PgCluster, repository: TestRepository) => Promise<void>,
): void {
  Deno.test(needing(name, ...CLONE_PROGRAMS), async (t) => {
    await using repository = await createTestRepository();
    const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...NO_SCHEDULED_VERIFY };
    await withPgCluster({ flags, parameters: { dynamic_shared_memory_type: "sysv" } }, async (live) => {
      await onPrimary(live, "create table real (n int)");
      await untilRestorable(live);
      await run(t, live, repository);
    });
  });
}

async function writeAndArchiveRows(live: PgCluster): Promise<void> {
  await onPrimary(live, `insert into real select generate_series(1, ${ROW_COUNT})`);
  const nowMs = Date.now();
  await untilBackups(live, "the rows are archived", ({ archive }) => (archive?.archived_at_ms ?? 0) > nowMs);
}

async function untilClaimRenewed({ path }: TestRepository, archive: string): Promise<void> {
  const countClaims = async (): Promise<number> => (await listNames(join(path, archive, "claims"))).length;
  const before = await countClaims();
  await until(async () => await countClaims() > before || null, {
    what: "the claim is renewed",
    timeoutMs: BACKUP_WAIT_MS,
  });
}

/** Runs the steps that recover the clone of one node as a cluster of its own, while the live cluster keeps writing. */
async function runRecoverySteps(t: Deno.TestContext, live: PgCluster, clone: ClonedMachine): Promise<void> {
  const otherIds = live.nodes.filter((node) => !clone.nodes.includes(node)).map(({ id }) => id);
  await using writers = startLedger({ hosts: live.hosts(), everyMs: 100 });
  await writers.untilAcknowledged(1);

  await step(t, "recover refuses on the clone, because the archive is still growing", async () => {
    // recover() returns "EXIT_CODE: OUTPUT".
    assertMatch(await clone.recover(`--lost=${otherIds}`), ARCHIVE.stillGrowing);
  });

  await step(t, "recover --skip-archive exits with 0 on the clone", async () => {
    assertMatch(await clone.recover(`--lost=${otherIds}`, "--skip-archive"), /^0: /);
  });
}

/** Runs the steps that show that the live cluster and its running clone write to separate archives. */
async function runSeparationSteps(t: Deno.TestContext, live: PgCluster, clone: ClonedMachine): Promise<void> {
  await writeAndArchiveRows(live);
  const liveArchive = await restorableArchiveId(live);
  const nowMs = Date.now();
  const { archive: cloneArchive } = await clone.untilBackups(
    "it is restorable",
    ({ archive }) => archive?.restorable_from_ms && (archive.archived_at_ms ?? 0) > nowMs,
  );
  const restoreLatest = "pgraft restore --preview --to latest";
  const countRowsAndFindRehearsed = `select count(*) || ' ' || (to_regclass('rehearsed') is not null) from real`;

  await step(t, "a restore without --archive asks which of the two to use", async () => {
    for (const target of ["latest", new Date(nowMs).toISOString()]) {
      const command = `pgraft restore --preview --to ${target}`;

      const refusal = await runWithNodeFlags(flagsOfNode(live.node(1)), command, EXIT_FAILURE);

      assertMatch(refusal, chooseArchiveMessage(liveArchive));
      assertMatch(refusal, chooseArchiveMessage(cloneArchive?.id));
    }
  });

  await step(t, "the live cluster's archive has only the live cluster's commits", async () => {
    const command = `${restoreLatest} --archive ${liveArchive}`;

    const rows = await queryPreview(live.node(1), command, countRowsAndFindRehearsed);

    assertEquals(rows, [[`${ROW_COUNT} false`]]);
  });

  await step(t, "the clone's archive has only the clone's commits", async () => {
    const command = `${restoreLatest} --archive ${cloneArchive?.id}`;

    const rows = await queryPreview(live.node(1), command, countRowsAndFindRehearsed);

    // The snapshot precedes the rows of `real`, and clone.serve() has created `rehearsed`.
    assertEquals(rows, [["0 true"]]);
  });

  await step(t, "the live cluster's backups are healthy", () => assertBackupsHealthy(live));
}

async function assertBackupsHealthy(live: PgCluster): Promise<void> {
  await runBackupCtl(live, "verify");
  assertEquals((await untilRestorable(live)).health?.problems, []);
}

testOnLiveCluster("a recovered clone of a standby starts its own archive", async (t, live) => {
  const originalArchive = await restorableArchiveId(live);
  await using clone = await ClonedMachine.snapshot([await firstStandby(live)]);

  await runRecoverySteps(t, live, clone);
  await clone.serve();
  await runSeparationSteps(t, live, clone);

  await step(t, "the live cluster keeps the original archive", async () => {
    assertEquals(await restorableArchiveId(live), originalArchive);
  });
});

testOnLiveCluster("a clone of all nodes with an outdated claim gives up the archive", async (t, live, repository) => {
  const originalArchive = await restorableArchiveId(live);
  const listFiles = (): Promise<string[]> => readdir(join(repository.path, originalArchive), { recursive: true });
  await using clone = await ClonedMachine.snapshot(live.nodes);
  // This renewal, which the snapshot has missed, makes the clone's claim outdated.
  await untilClaimRenewed(repository, originalArchive);
  const filesBefore = await listFiles();

  await step(t, "the clone warns that it has lost the archive", async () => {
    await clone.serve();

    const warning = `ownership of archive ${originalArchive}`;
    await clone.untilBackups("it warns", ({ warnings }) => warnings.join().includes(warning));
  });

  await runSeparationSteps(t, live, clone);

  await step(t, "the live cluster keeps the original archive", async () => {
    assertEquals(await restorableArchiveId(live), originalArchive);
  });

  await step(t, "no file of the original archive was deleted", async () => {
    const filesAfter = await listFiles();

    assertEquals(filesBefore.filter((file) => !filesAfter.includes(file)), []);
  });
});

testOnLiveCluster("the live cluster starts a new archive if a clone wins the claim", async (t, live, repository) => {
  const originalArchive = await restorableArchiveId(live);
  // The rate limit keeps the full backup running long enough to observe.
  await runBackupCtl(live, "setup --max-rate 2MB");
  // A snapshot taken right after a renewal has the latest claim, and renews it before the live cluster does.
  await untilClaimRenewed(repository, originalArchive);
  await using clone = await ClonedMachine.snapshot(live.nodes);
  await clone.serve();

  await step(t, "the live cluster is unhealthy while it takes the new archive's first backup", async () => {
    const { health, warnings } = await untilBackups(
      live,
      "a full backup runs in a new archive",
      ({ archive, jobs }) => archive?.id !== originalArchive && jobs[0]?.kind === "full" && jobs[0].state === "running",
    );

    assertMatch(`${health?.problems} ${warnings}`, /Waiting for the first base backup.*lost ownership/);
    assertEquals((await tryCtl(live, "health")).code, EXIT_FAILURE);
  });

  await runSeparationSteps(t, live, clone);
});

testOnLiveCluster("a clone that mounts the repository read-only leaves it alone", async (t, live, repository) => {
  const guideCommand = docBlock("docs/operate/backups.md#read-only", { "/mnt/backups/shop": repository.path });
  const mountReadOnly = guideCommand.replace("sudo ", "").trim();
  await writeAndArchiveRows(live);
  // The clone runs this script before each of its pgraft commands.
  await using clone = await ClonedMachine.snapshot([await firstStandby(live)], mountReadOnly);

  await runRecoverySteps(t, live, clone);
  await clone.serve();

  await step(t, "the clone has the live cluster's rows", async () => {
    assertMatch(await clone.query(COUNT_ROWS), new RegExp(ROW_COUNT));
  });

  await step(t, "the clone reports that it cannot write to the repository", async () => {
    await clone.untilBackups("it reports the problem", ({ health }) => /Read-only/.test(`${health?.problems}`));
  });

  await step(t, "the live cluster's backups are healthy", () => assertBackupsHealthy(live));

  await step(t, "a restore needs no --archive, because there is only one", async () => {
    const rows = await queryPreview(live.node(1), "pgraft restore --preview --to latest", COUNT_ROWS);

    assertEquals(rows, [[ROW_COUNT]]);
  });
});
