/**
 * Tests that `recover` and a forced failover refuse to discard commits that the archive has and the survivor lacks,
 * unless `--skip-archive` is given.
 *
 * In each test a standby, the survivor, is down while the others commit rows to the table `kept` and archive them. Then
 * all others are lost. `pgraft recover` makes the survivor a cluster of its own, whereas a forced failover needs a
 * witness for a quorum. The steps run in order.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`. A
 * preview is a temporary read-only server that is restored from the archive.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { numbersBetween, present } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { localCommandOf, type RecoverOutput } from "../../kits/nodes/recover_kit.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  flagsOfNode,
  onPrimary,
  runWithNodeFlags,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { ctlSocketOf } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { step } from "../../kits/steps.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";
import {
  EXIT_FAILURE,
  firstStandby,
  killAtOnce,
  NO_SCHEDULED_VERIFY,
  queryPreview,
  restorableArchiveId,
} from "./support.ts";

const AHEAD_OF_SURVIVOR = /contains commits up to .*(is ahead of|unknown to).*pgraft restore.*--skip-archive/s;

const MISSED_ROWS = 1000;
const WITNESS_ID = 3;
const COUNT_ROWS = "select count(*) from kept";

// Each failover while the survivor is down starts a timeline that it does not know.
Deno.test("recover when the archive is ahead on the survivor's timeline", (t) => testRecover(t, { failovers: 0 }));

Deno.test("recover when the archive is two timelines ahead", (t) => testRecover(t, { failovers: 2 }));

Deno.test("a forced failover when the archive is ahead on the survivor's timeline", (t) =>
  testForcedFailover(t, { failovers: 0 }));

Deno.test("a forced failover when the archive is two timelines ahead", (t) => testForcedFailover(t, { failovers: 2 }));

interface Disaster {
  readonly survivor: PgNode;
  readonly lost: readonly PgNode[];
  readonly oldArchive: string;
  /** A time after the commits that the survivor has missed. */
  readonly afterMissedRows: string;
}

/** Kills a standby. The other nodes then commit rows, fail over `failovers` times, and are all lost. */
async function loseAllButLaggingStandby(cluster: PgCluster, failovers: number): Promise<Disaster> {
  const insertHalf = `insert into kept select generate_series(1, ${MISSED_ROWS / 2})`;
  await onPrimary(cluster, "create table kept (n int)");
  const oldArchive = await restorableArchiveId(cluster);
  const survivor = await firstStandby(cluster);

  await survivor.kill();
  await onPrimary(cluster, insertHalf);
  for (const _ of numbersBetween(0, failovers)) {
    const { primary, epoch } = await cluster.untilWritable();
    primary.killPostmaster();
    await cluster.untilWritable(epoch);
  }
  await onPrimary(cluster, insertHalf);
  const afterMissedRows = new Date().toISOString();
  // A restore to that time needs a later commit to stop at.
  await onPrimary(cluster, "create table later ()");
  await untilRestorable(cluster);

  const lost = cluster.nodes.filter((node) => node !== survivor);
  await killAtOnce(lost);
  return { survivor, lost, oldArchive, afterMissedRows };
}

/** Runs `ctl` against a node, and returns its output. Rejects with that output if it fails. */
async function ctlOn(cluster: PgCluster, id: number, command: string): Promise<string> {
  const { code, out, err } = await runMain(["ctl", "--api", ctlSocketOf(cluster, id), ...command.split(" ")]);
  assertEquals(code, 0, out + err);
  return out;
}

function assertRefusal({ code, text }: RecoverOutput, reason: RegExp): void {
  assertEquals(code, EXIT_FAILURE, text);
  assertMatch(text, reason);
}

/** Runs the steps for a survivor that has taken over with `--skip-archive`. Returns the listing of its backups. */
async function runSkippedCommitSteps(
  t: Deno.TestContext,
  cluster: PgCluster,
  { survivor, oldArchive, afterMissedRows }: Disaster,
): Promise<BackupsJson> {
  await step(t, "the new primary lacks the skipped rows", async () => {
    // All rows of `kept` were inserted while the survivor was down.
    assertEquals(await onPrimary(cluster, COUNT_ROWS), "0");
  });

  await step(t, "the history records the possible loss", async () => {
    const [newestChange] = await cluster.history();

    assertMatch(newestChange?.selection_reason ?? "", ARCHIVE.commitsSkipped);
    assert(newestChange?.possible_loss);
  });

  const listing = await untilRestorable(cluster);

  await step(t, "the current archive is missing no WAL", () => {
    assertEquals(listing.archive?.gaps, []);
  });

  await step(t, "a restore to a time before the disaster still has the skipped rows", async () => {
    const command = `pgraft restore --preview --to ${afterMissedRows} --archive ${oldArchive}`;

    assertEquals(await queryPreview(survivor, command, COUNT_ROWS), [[`${MISSED_ROWS}`]]);
  });

  await step(t, "a restore to latest follows the new primary", async () => {
    const command = `pgraft restore --preview --to latest --archive ${listing.archive?.id}`;

    assertEquals(await queryPreview(survivor, command, COUNT_ROWS), [["0"]]);
  });
  return listing;
}

async function testRecover(t: Deno.TestContext, { failovers }: { failovers: number }): Promise<void> {
  await using repository = await createTestRepository();
  await withPgCluster({ flags: { ...repository.flags, ...NO_SCHEDULED_VERIFY } }, async (cluster) => {
    // A node's configuration is read from its running process, so this must precede the disaster.
    const localCommands = await Promise.all(cluster.nodes.map(({ agent }) => localCommandOf(agent)));
    /** Runs `recover` on a node, naming all others as lost. */
    const recoverOn = (node: PgNode, ...flags: string[]): Promise<RecoverOutput> => {
      const otherIds = cluster.nodes.filter((other) => other !== node).map(({ id }) => id);
      const run = present(localCommands[cluster.nodes.indexOf(node)], "a node");
      return run([`recover --lost ${otherIds}`, ...flags].join(" "));
    };
    const disaster = await loseAllButLaggingStandby(cluster, failovers);
    const { survivor, lost, oldArchive } = disaster;

    await step(t, "recover refuses while the archive is unreadable, as it might be ahead", async () => {
      await repository.setBlocked(true);

      assertRefusal(await recoverOn(survivor), /could not be read .*--skip-archive/);
    });

    await step(t, "recover refuses because the archive is ahead", async () => {
      await repository.setBlocked(false);

      assertRefusal(await recoverOn(survivor), AHEAD_OF_SURVIVOR);
    });

    await step(t, "recover --skip-archive succeeds", async () => {
      const { code, text } = await recoverOn(survivor, "--skip-archive");

      assertEquals(code, 0, text);
    });

    survivor.restart();
    const { archive: newArchive, backups } = await runSkippedCommitSteps(t, cluster, disaster);

    await step(t, "the survivor has started a new archive with a valid full backup", async () => {
      assertNotEquals(newArchive?.id, oldArchive);
      // Only an incremental backup has a parent.
      assertEquals(backups.map(({ parent }) => parent), [null]);
      await ctlOn(cluster, survivor.id, "backup verify -t 240");
    });

    await step(t, "a restore without --archive lists both archives", async () => {
      const command = "pgraft restore --preview --to latest";

      const refusal = await runWithNodeFlags(flagsOfNode(survivor), command, EXIT_FAILURE);

      assertMatch(refusal, new RegExp(`several archives.*--archive.*${oldArchive}.*${newArchive?.id}`, "s"));
    });

    await step(t, "a second recover on a lost node refuses, because it finds the new archive", async () => {
      await survivor.kill();

      assertRefusal(await recoverOn(present(lost[0], "a lost node")), ARCHIVE.continuedIn(newArchive?.id));
    });
  });
}

async function testForcedFailover(t: Deno.TestContext, { failovers }: { failovers: number }): Promise<void> {
  await using repository = await createTestRepository();
  const flags = { ...repository.flags, ...NO_SCHEDULED_VERIFY };
  await withPgCluster({ flags, size: 2, witness: true }, async (cluster) => {
    const disaster = await loseAllButLaggingStandby(cluster, failovers);
    const { survivor, lost, oldArchive } = disaster;
    const forceFailover = (...flags: string[]): Promise<string> =>
      ctlOn(cluster, WITNESS_ID, [`failover ${survivor.id} --allow-data-loss --yes`, ...flags].join(" "));
    survivor.restart();

    await step(t, "the failover is refused because the archive is ahead", async () => {
      await until(async () => {
        const { message } = await assertRejects(() => forceFailover(), Error);
        assertMatch(message, AHEAD_OF_SURVIVOR);
      }, { what: "the survivor reports that the archive is ahead", timeoutMs: BACKUP_WAIT_MS });
    });

    await repository.setBlocked(true);

    await step(t, "the failover is refused while the archive is unreadable", async () => {
      await assertRejects(() => forceFailover(), Error, "add --skip-archive");
    });

    await step(t, "a dry run with --skip-archive passes while the archive is unreadable", async () => {
      assertMatch(await forceFailover("--skip-archive", "--dry-run"), /continues without/);
    });

    await repository.setBlocked(false);

    await step(t, "the failover succeeds with --skip-archive", () => forceFailover("--skip-archive"));
    const { archive } = await runSkippedCommitSteps(t, cluster, disaster);

    await step(t, "unlike recover, the failover keeps the same archive", () => {
      assertEquals(archive?.id, oldArchive);
    });

    await step(t, "the former primary drops the skipped rows when it rejoins", async () => {
      const formerPrimary = present(lost[0], "a lost node");

      formerPrimary.restart();
      await cluster.settled();

      await until(async () => assertEquals((await formerPrimary.query(COUNT_ROWS)).rows, [["0"]]), {
        what: "the former primary follows",
      });
    });
  });
}
