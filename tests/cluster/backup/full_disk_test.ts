/**
 * Tests backups when disk space runs out, and after a forced failover. The repository and the scratch directory for
 * test restores are small file systems of their own.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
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
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

const abandonedTimelineMessage = (timeline: string): RegExp => new RegExp(`the abandoned timeline ${timeline} up to`);

const WITNESS = 3;
const REPOSITORY_MB = 96;
/** Too small for a restored data directory. */
const SCRATCH_MB = 8;
/** About 1.5 MB that do not compress. */
const NOISE = "select gen_random_uuid() from generate_series(1, 100000)";

async function verifiesByReading(cluster: PgCluster, repository: string): Promise<void> {
  assertMatch(
    await runBackupCtl(cluster, "verify"),
    /All objects were verified, but the test restore was skipped.* are free/,
  );
  const { archive, backups: [first], health } = await untilRestorable(cluster);
  assertMatch(health?.text ?? "", /^Restorable to .*, tested .* \(integrity check only\)$/);
  assertEquals([health?.problems, first?.is_tested], [[], true]);

  // Flip one byte in a part of the backup.
  const part = join(repository, `${archive?.id}/base/${first?.id}/00000001`);
  const intact = await Deno.readFile(part);
  const middle = intact.length >> 1;
  await Deno.writeFile(part, intact.map((byte, index) => index === middle ? ~byte : byte));
  assertMatch((await tryCtl(cluster, "backup verify -t 240")).err, BACKUP.partDamagedOrForged);

  await Deno.writeFile(part, intact);
  await runBackupCtl(cluster, "verify");
  assertEquals((await untilRestorable(cluster)).warnings, []);
}

async function reportsInconclusiveTest(cluster: PgCluster): Promise<void> {
  const [first] = (await untilRestorable(cluster)).backups;
  // Verifying one specific backup does not fall back to an integrity check.
  assertMatch((await tryCtl(cluster, `backup verify ${first?.id} -t 240`)).err, /are free/);

  await runBackupCtl(cluster, "create next");
  const { backups, health, warnings } = await untilRestorable(cluster);
  assertMatch(warnings.join(), BACKUP.testInconclusive);
  assertEquals(health?.problems, []);
  assertEquals(backups.map(({ parent, damage }) => [parent, damage]), [[null, null], [first?.id, null]]);
}

/** Fills the repository's disk, optionally until WAL is lost, then removes old backups and expects recovery. */
async function freesAFullRepository(
  cluster: PgCluster,
  repository: string,
  { hasGap, by }: { readonly hasGap: boolean; readonly by: "deletion" | "expiry" },
): Promise<void> {
  // This WAL expires with the old backups, which frees enough space for a new one.
  await onPrimary(cluster, `create table if not exists noise as ${NOISE} limit 0`);
  await onPrimary(cluster, `insert into noise ${NOISE} union all ${NOISE}`, "truncate noise");
  const { archive, backups: old } = await untilRestorable(cluster);
  await runBackupCtl(cluster, "create --full");
  await runBackupCtl(cluster, "verify");

  const ballast = join(repository, "ballast");
  await until(async () => {
    await fillDisk(ballast);
    await onPrimary(cluster, `insert into noise ${NOISE} limit 1000`);
    assertMatch(await runCtl(cluster, "backup list"), /WAL archiving is failing.*No space left.*backup\s+delete/s);
  }, { what: "the repository is full", timeoutMs: BACKUP_WAIT_MS });

  if (hasGap) {
    await finishSegments(cluster, 12);
    await until(async () => {
      await onPrimary(cluster, "checkpoint");
      assertMatch((await tryCtl(cluster, "health")).out, /is missing WAL/);
    }, { what: "a gap is declared", longestPauseMs: 1000 });
  }

  // A node that starts now can neither pass its check of the repository nor write a claim.
  for (const node of cluster.nodes.filter(({ id }) => id !== WITNESS)) {
    await node.kill();
    node.restart();
    await cluster.settled();
  }

  if (by === "expiry") await runCtl(cluster, "backup setup --keep-for 0 --keep-full 1 --yes");
  else for (const { id } of old.toReversed()) await runCtl(cluster, `backup delete ${id} --yes`);
  const freedAtMs = Date.now();

  const freed = await untilBackups(
    cluster,
    "archiving resumes",
    (now) => (now.archive?.archived_at_ms ?? 0) > freedAtMs,
  );
  assertEquals([freed.archive?.id, freed.backups.map((backup) => backup.has_complete_wal)], [archive?.id, [!hasGap]]);

  if (hasGap) await runBackupCtl(cluster, "create --full");
  await untilBackups(cluster, "the problems clear", ({ health }) => health?.problems.length === 0);
  for (const { id } of old) assertEquals(await listNames(join(repository, `${archive?.id}/base/${id}`)), []);
  await Deno.remove(ballast);
}

async function restoresAnAbandonedTimeline(cluster: PgCluster, largeDisk: string): Promise<void> {
  /** Commits and archives a word, and returns a time at which it is restorable. */
  const note = async (word: string): Promise<string> => {
    await onPrimary(cluster, "create table if not exists notes (word text)", `insert into notes values ('${word}')`);
    return new Date((await untilRestorable(cluster)).archive?.archived_at_ms ?? 0).toISOString();
  };
  await note("both");
  const { primary } = await cluster.settled();
  const survivor = present((await cluster.standbys())[0], "a standby");

  // The standby misses two commits.
  await survivor.kill();
  const abandonedAt = await note("given");
  await note("up");

  // A forced failover to it abandons the timeline that has them.
  await primary.kill();
  survivor.restart();
  await until(async () => {
    const args = `failover ${survivor.id} --allow-data-loss --skip-archive --yes`.split(" ");
    const { code, err } = await runMain(["ctl", "--api", ctlSocketOf(cluster, WITNESS), ...args]);
    assertEquals(code, 0, err);
  }, { what: "the survivor takes over", timeoutMs: BACKUP_WAIT_MS });
  primary.restart();
  await cluster.settled();
  const after = await note("new");

  const listed = await runCtl(cluster, "backup list");
  const hints = [...listed.matchAll(/abandoned timeline .* --time (\S+) or --timeline (\d+)$/gm)];
  const [, time, timeline] = hints.at(-1) ?? [];
  assert(time && timeline, listed);
  assertMatch(
    await runWithNodeFlags(flagsOfNode(survivor), "pgraft archive list"),
    abandonedTimelineMessage(timeline),
  );

  for (
    const [when, expectedNotes] of [
      [abandonedAt, "both given"],
      [time, "both given up"],
      [`latest --timeline ${timeline}`, "both given up"],
      [after, "both new"],
    ] as const
  ) {
    const { rows } = await withPreview(
      survivor,
      `pgraft ctl backup restore --dir ${largeDisk} --time ${when}`,
      (session) => session.query("select string_agg(word, ' ' order by word) from notes"),
    );
    assertEquals(rows, [[expectedNotes]], when);
  }
}

Deno.test({ name: "backups with full disks and abandoned timelines (needs root)", ignore: !CAN_MOUNT }, async (t) => {
  await using largeDisk = await createTestRepository();
  await using repository = await mountDisk(REPOSITORY_MB);
  await using scratch = await mountDisk(SCRATCH_MB);
  const flags = {
    ...LONG_TIMEOUT_FLAGS,
    "backup-repository": repository.path,
    "backup-scratch-dir": scratch.path,
    "backup-upload-interval": "1s",
    "backup-max-backlog": "160MB",
    "backup-interval": "0",
    "backup-test-interval": "0",
  };
  await withPgCluster({ flags, size: 2, witness: true, parameters: { wal_keep_size: "64MB" } }, async (cluster) => {
    await untilBackups(cluster, "the archive has begun", ({ archive }) => archive);
    await runBackupCtl(cluster, "create");
    await runSteps(t, cluster, [
      [
        "without disk space for a test restore, an integrity check runs and detects corruption",
        () => verifiesByReading(cluster, repository.path),
      ],
      ["a backup that could not be tested does not count as damaged", reportsInconclusiveTest],
      [
        "deletion frees a full repository",
        () => freesAFullRepository(cluster, repository.path, { hasGap: false, by: "deletion" }),
      ],
      [
        "deletion frees a full repository with a gap",
        () => freesAFullRepository(cluster, repository.path, { hasGap: true, by: "deletion" }),
      ],
      [
        "expiry frees a full repository with a gap",
        () => freesAFullRepository(cluster, repository.path, { hasGap: true, by: "expiry" }),
      ],
      [
        "a restore to a time follows the timeline that was current then",
        () => restoresAnAbandonedTimeline(cluster, largeDisk.root),
      ],
    ]);
  });
});
