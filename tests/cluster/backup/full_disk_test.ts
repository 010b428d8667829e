/**
 * Tests backups when disk space runs out, and after a forced failover. The repository and the scratch directory are
 * small file systems of their own. All steps run in order on one cluster of two database nodes and a witness.
 *
 * `backup verify` normally runs a test restore in the scratch directory. Without space for that, it falls back to an
 * integrity check, which only reads the backup's objects.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`.
 * `runBackupCtl()` runs `pgraft ctl backup`, and fails unless that succeeds. A backup's `has_complete_wal` says whether
 * the archive has all WAL from it to the latest state.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { CAN_MOUNT, fillDisk, mountDisk } from "../../kits/base/disk.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  finishSegments,
  flagsOfNode,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { step } from "../../kits/steps.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { firstStandby, NO_SCHEDULED_VERIFY, queryPreview, untilArchiveStarts } from "./support.ts";

const WITNESS_ID = 3;
/** Small enough to fill quickly. */
const REPOSITORY_MB = 96;
/** Too small for a restored data directory. */
const SCRATCH_MB = 8;
/** Nodes keep ten segments of WAL that they cannot upload. Beyond that, the archive is missing WAL. */
const MAX_BACKLOG = "160MB";
const SEGMENTS_BEYOND_BACKLOG = 12;
/** About 1.5 MB that do not compress. */
const NOISE = "select gen_random_uuid() from generate_series(1, 100000)";
/** The file that fills the repository's disk. */
const BALLAST = "ballast";

Deno.test({ name: "backups on small disks (needs root)", ignore: !CAN_MOUNT }, async (t) => {
  await using largeDisk = await createTestRepository();
  await using repository = await mountDisk(REPOSITORY_MB);
  await using scratch = await mountDisk(SCRATCH_MB);
  const flags = {
    ...LONG_TIMEOUT_FLAGS,
    ...NO_SCHEDULED_VERIFY,
    "backup-repository": repository.path,
    "backup-scratch-dir": scratch.path,
    "backup-upload-interval": "1s",
    "backup-max-backlog": MAX_BACKLOG,
    // No scheduled backups.
    "backup-interval": "0",
  };

  await withPgCluster({ flags, size: 2, witness: true, parameters: { wal_keep_size: "64MB" } }, async (cluster) => {
    await untilArchiveStarts(cluster);
    await runBackupCtl(cluster, "create");

    await runSmallScratchSteps(t, cluster, repository.path);
    await runFullRepositorySteps(t, cluster, repository.path);
    await runAbandonedTimelineSteps(t, cluster, largeDisk.root);
  });
});

function withMiddleByteFlipped(bytes: Uint8Array): Uint8Array {
  const middle = Math.floor(bytes.length / 2);
  return bytes.map((byte, index) => index === middle ? ~byte : byte);
}

async function runSmallScratchSteps(t: Deno.TestContext, cluster: PgCluster, repository: string): Promise<void> {
  await step(t, "without disk space for a test restore, verify falls back to an integrity check", async () => {
    const output = await runBackupCtl(cluster, "verify");

    assertMatch(output, /All objects were verified, but the test restore was skipped.* are free/);
  });

  const { archive, backups: [first], health } = await untilRestorable(cluster);
  // A backup is stored as numbered parts, from 00000000.
  const secondPart = join(repository, `${archive?.id}/base/${first?.id}/00000001`);
  const intactBytes = await Deno.readFile(secondPart);

  await step(t, "an integrity check counts as a test of the backup", () => {
    assertMatch(health?.text ?? "", /^Restorable to .*, tested .* \(integrity check only\)$/);
    assertEquals(health?.problems, []);
    assertEquals(first?.is_tested, true);
  });

  await step(t, "an integrity check detects a flipped byte", async () => {
    await Deno.writeFile(secondPart, withMiddleByteFlipped(intactBytes));

    const { err } = await tryCtl(cluster, "backup verify -t 240");

    assertMatch(err, BACKUP.partDamagedOrForged);
  });

  await step(t, "an integrity check of the repaired backup leaves no warning", async () => {
    await Deno.writeFile(secondPart, intactBytes);

    await runBackupCtl(cluster, "verify");

    assertEquals((await untilRestorable(cluster)).warnings, []);
  });

  await step(t, "verify of a named backup does not fall back to an integrity check", async () => {
    const { err } = await tryCtl(cluster, `backup verify ${first?.id} -t 240`);

    assertMatch(err, /are free/);
  });

  await step(t, "a backup that could not be tested causes a warning, but does not count as damaged", async () => {
    await runBackupCtl(cluster, "create next");
    const { backups, health, warnings } = await untilRestorable(cluster);

    // The warning is from the previous step's verify, which lacked disk space.
    assertMatch(warnings.join(), BACKUP.testInconclusive);
    assertEquals(health?.problems, []);
    assertEquals(backups.map(({ damage }) => damage), [null, null]);
    // The next backup is an incremental one that builds on it.
    assertEquals(backups.map(({ parent }) => parent), [null, first?.id]);
  });
}

/** Takes a new full backup, and fills the repository's disk. Returns the listing from before that backup. */
async function fillRepository(cluster: PgCluster, repository: string): Promise<BackupsJson> {
  // This WAL is removed with the old backups, which frees enough space for a new one.
  await onPrimary(cluster, `create table if not exists noise as ${NOISE} limit 0`);
  await onPrimary(cluster, `insert into noise ${NOISE} union all ${NOISE}`, "truncate noise");
  const old = await untilRestorable(cluster);
  await runBackupCtl(cluster, "create --full");
  await runBackupCtl(cluster, "verify");

  await until(async () => {
    await fillDisk(join(repository, BALLAST));
    await onPrimary(cluster, `insert into noise ${NOISE} limit 1000`);
    assertMatch(await runCtl(cluster, "backup list"), /WAL archiving is failing.*No space left.*backup\s+delete/s);
  }, { what: "the repository is full", timeoutMs: BACKUP_WAIT_MS });
  return old;
}

async function exceedBacklog(cluster: PgCluster): Promise<void> {
  await finishSegments(cluster, SEGMENTS_BEYOND_BACKLOG);
  await until(async () => {
    await onPrimary(cluster, "checkpoint");
    assertMatch((await tryCtl(cluster, "health")).out, /is missing WAL/);
  }, { what: "WAL is reported as missing", longestPauseMs: 1000 });
}

/** Makes freeing space harder: a node that starts on a full repository cannot pass its write check of it. */
async function restartDatabaseNodes(cluster: PgCluster): Promise<void> {
  for (const node of cluster.nodes.filter(({ id }) => id !== WITNESS_ID)) {
    await node.kill();
    node.restart();
    await cluster.settled();
  }
}

async function deleteNewestFirst(cluster: PgCluster, backups: BackupsJson["backups"]): Promise<void> {
  for (const { id } of backups.toReversed()) await runCtl(cluster, `backup delete ${id} --yes`);
}

function untilArchivingResumes(cluster: PgCluster): Promise<BackupsJson> {
  const nowMs = Date.now();
  return untilBackups(cluster, "archiving resumes", ({ archive }) => (archive?.archived_at_ms ?? 0) > nowMs);
}

/** Waits until no problem is reported, and asserts that the old backups have left no file. */
async function assertHealthyWithout(old: BackupsJson, cluster: PgCluster, repository: string): Promise<void> {
  await untilBackups(cluster, "the problems clear", ({ health }) => health?.problems.length === 0);
  for (const { id } of old.backups) {
    assertEquals(await listNames(join(repository, `${old.archive?.id}/base/${id}`)), []);
  }
}

async function runFullRepositorySteps(t: Deno.TestContext, cluster: PgCluster, repository: string): Promise<void> {
  await step(t, "deleting backups frees a full repository", async () => {
    const old = await fillRepository(cluster, repository);
    await restartDatabaseNodes(cluster);

    await deleteNewestFirst(cluster, old.backups);

    const { archive, backups } = await untilArchivingResumes(cluster);
    assertEquals(archive?.id, old.archive?.id);
    // Only the full backup that fillRepository() has taken is left.
    assertEquals(backups.map((backup) => backup.has_complete_wal), [true]);
    await assertHealthyWithout(old, cluster, repository);
  });
  await Deno.remove(join(repository, BALLAST));

  await step(t, "deleting backups frees a full repository that is missing WAL", async () => {
    const old = await fillRepository(cluster, repository);
    await exceedBacklog(cluster);
    await restartDatabaseNodes(cluster);

    await deleteNewestFirst(cluster, old.backups);

    const { archive, backups } = await untilArchivingResumes(cluster);
    assertEquals(archive?.id, old.archive?.id);
    // The one backup that is left precedes the missing WAL.
    assertEquals(backups.map((backup) => backup.has_complete_wal), [false]);
    await runBackupCtl(cluster, "create --full");
    await assertHealthyWithout(old, cluster, repository);
  });
  await Deno.remove(join(repository, BALLAST));

  await step(t, "a shorter retention frees a full repository that is missing WAL", async () => {
    const old = await fillRepository(cluster, repository);
    await exceedBacklog(cluster);
    await restartDatabaseNodes(cluster);

    await runCtl(cluster, "backup setup --keep-for 0 --keep-full 1 --yes");

    const { archive, backups } = await untilArchivingResumes(cluster);
    assertEquals(archive?.id, old.archive?.id);
    assertEquals(backups.map((backup) => backup.has_complete_wal), [false]);
    await runBackupCtl(cluster, "create --full");
    await assertHealthyWithout(old, cluster, repository);
  });
  await Deno.remove(join(repository, BALLAST));
}

/** Commits a word to the table `notes`, and returns a time at which it is archived. */
async function commitWord(cluster: PgCluster, word: string): Promise<string> {
  await onPrimary(cluster, "create table if not exists notes (word text)", `insert into notes values ('${word}')`);
  const { archive } = await untilRestorable(cluster);
  return new Date(archive?.archived_at_ms ?? 0).toISOString();
}

/** Kills the primary, promotes a standby that was down although it lacks commits, and lets the old primary rejoin. */
async function forceFailover(cluster: PgCluster, primary: PgNode, standby: PgNode): Promise<void> {
  await primary.kill();
  standby.restart();
  await until(async () => {
    const args = `failover ${standby.id} --allow-data-loss --skip-archive --yes`.split(" ");
    const { code, err } = await runMain(["ctl", "--api", ctlSocketOf(cluster, WITNESS_ID), ...args]);
    assertEquals(code, 0, err);
  }, { what: "the standby takes over", timeoutMs: BACKUP_WAIT_MS });
  primary.restart();
  await cluster.settled();
}

/** Both timelines have the word "both". The abandoned one continues with "given" and "up", the current with "new". */
async function runAbandonedTimelineSteps(t: Deno.TestContext, cluster: PgCluster, largeDisk: string): Promise<void> {
  await commitWord(cluster, "both");
  const { primary } = await cluster.settled();
  const standby = await firstStandby(cluster);
  await standby.kill();
  const timeOfGiven = await commitWord(cluster, "given");
  await commitWord(cluster, "up");
  await forceFailover(cluster, primary, standby);
  const timeOfNew = await commitWord(cluster, "new");
  const wordsAt = (target: string): Promise<unknown> =>
    queryPreview(
      standby,
      `pgraft ctl backup restore --dir ${largeDisk} --time ${target}`,
      "select string_agg(word, ' ' order by word) from notes",
    );

  const hint = await step(t, "backup list says how to restore an abandoned timeline", async () => {
    const listing = await runCtl(cluster, "backup list");

    const hints = [...listing.matchAll(/abandoned timeline .* --time (?<time>\S+) or --timeline (?<timeline>\d+)$/gm)];
    const newestHint = hints.at(-1)?.groups;
    assert(newestHint, listing);
    return newestHint;
  });

  await step(t, "archive list shows the abandoned timeline", async () => {
    const listing = await runWithNodeFlags(flagsOfNode(standby), "pgraft archive list");

    assertStringIncludes(listing, `the abandoned timeline ${hint.timeline} up to`);
  });

  await step(t, "a restore to a time before the failover follows the abandoned timeline", async () => {
    assertEquals(await wordsAt(timeOfGiven), [["both given"]]);
  });

  await step(t, "a restore to the suggested time has the whole abandoned timeline", async () => {
    assertEquals(await wordsAt(`${hint.time}`), [["both given up"]]);
  });

  await step(t, "a restore of the suggested timeline has the whole abandoned timeline", async () => {
    assertEquals(await wordsAt(`latest --timeline ${hint.timeline}`), [["both given up"]]);
  });

  await step(t, "a restore to a time after the failover follows the current timeline", async () => {
    assertEquals(await wordsAt(timeOfNew), [["both new"]]);
  });
}
