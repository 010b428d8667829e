/**
 * Tests moving an archive to another location, with the commands of docs/operate/backup-copies.md. The steps commit
 * words to the table `notes`, so that a restore shows which WAL it had.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { chownToNodeUser, runAsNodeUser } from "../../kits/nodes/mod.ts";
import {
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
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { REPOSITORY } from "../../wording/patterns/repository.ts";

const NOTES = "select string_agg(word, ' ') from notes";

async function copyAsInGuide(block: string, from: string, to: string): Promise<void> {
  await Deno.mkdir(to, { recursive: true });
  await chownToNodeUser(to);
  const replacements = {
    "sudo -u postgres": "RCLONE_CONFIG=/dev/null",
    "/mnt/backups/shop": from,
    "/mnt/new/shop": to,
  };
  await runAsNodeUser("sh", "-ec", docBlock(block, replacements));
}

function copy(from: string, to: string): Promise<void> {
  return copyAsInGuide("docs/operate/backup-copies.md#move-copy", from, to);
}

async function switchTo(cluster: PgCluster, path: string): Promise<void> {
  const script = docBlock("docs/operate/backup-copies.md#move-switch", { "/mnt/new/shop": `${path} --yes` });
  await runShellOnNode(cluster.node(1).agent, script);
}

/** Commits a word, and waits until it is archived. */
async function commitNote(cluster: PgCluster, word: string): Promise<BackupsJson> {
  await onPrimary(cluster, `insert into notes values ('${word}')`);
  return await untilRestorable(cluster);
}

function restoredNotes(cluster: PgCluster, options: string): Promise<unknown> {
  const line = `pgraft restore --preview ${options}`;
  return withPreview(cluster.node(1), line, async (session) => (await session.query(NOTES)).rows[0]?.[0]);
}

/** Asserts that the archive is now at `path`, and waits until its contents have been audited. */
async function untilAudited(cluster: PgCluster, path: string): Promise<BackupsJson> {
  const { archive }: BackupsJson = JSON.parse(await runCtl(cluster, "backup list --json"));
  assertEquals(archive?.repository, path);
  return await untilBackups(cluster, "the copy is audited", ({ archive }) => archive?.audited_at_ms);
}

async function repairsRecentWal(cluster: PgCluster, from: string, to: string): Promise<void> {
  const before = await commitNote(cluster, "copied");
  await copy(from, to);
  await commitNote(cluster, "between");

  await switchTo(cluster, to);

  const { archive, backups } = await untilAudited(cluster, to);
  assertEquals([archive?.id, backups], [before.archive?.id, before.backups]);
  assertEquals((await commitNote(cluster, "moved")).health?.problems, []);
  assertEquals(await restoredNotes(cluster, `--to latest --repository ${to}`), "copied between moved");
}

async function refusesLatestFromOldLocation(cluster: PgCluster, old: string): Promise<void> {
  const line = `pgraft restore --preview --to latest --repository ${old}`;
  assertMatch(
    await runWithNodeFlags(flagsOfNode(cluster.node(1)), line, 1),
    /stopped writing to this archive .*--allow-short/,
  );
}

async function reportsWhatAnOldCopyLacks(cluster: PgCluster, from: string, to: string): Promise<void> {
  await copy(from, to);
  const { archive: before } = await commitNote(cluster, "late");
  await runBackupCtl(cluster, "create between");

  // Each new primary commits a claim, so the copy lacks several.
  for (let round = 0; round < 2; round++) {
    await runCtl(cluster, "switchover --yes");
    await cluster.settled();
    await finishSegments(cluster, 1);
    await untilRestorable(cluster);
  }

  await switchTo(cluster, to);
  const { archive, health, warnings } = await untilAudited(cluster, to);
  assertEquals(archive?.id, before?.id);
  assertMatch([...health?.problems ?? [], ...warnings].join(), /is missing/);

  await copyAsInGuide("docs/operate/backup-copies.md#move-rest", from, to);
  await untilRestorable(cluster);
  await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/backup-copies.md#move-verify"));

  const after = await commitNote(cluster, "back");
  assertEquals([after.health?.problems, after.warnings, after.backups.filter(({ damage }) => damage)], [[], [], []]);
  assertEquals(await restoredNotes(cluster, `--to between --repository ${to}`), "copied between moved late");
  assertEquals(await restoredNotes(cluster, `--to latest --repository ${to}`), "copied between moved late back");
}

async function refusesEmptyMountPoint(cluster: PgCluster, path: string): Promise<void> {
  const { archive: before } = await untilRestorable(cluster);

  await Deno.rename(path, `${path}.unmounted`);
  await Deno.mkdir(path);
  await chownToNodeUser(path);

  await untilBackups(
    cluster,
    "both nodes report the empty directory",
    ({ health }) =>
      health?.problems.filter((text) => /^node\d/.test(text) && REPOSITORY.markerLost.test(text)).length === 2,
  );
  assertEquals((await listNames(path)).filter((name) => name !== ".drafts"), []);

  await Deno.remove(path, { recursive: true });
  await Deno.rename(`${path}.unmounted`, path);
  assertEquals((await untilRestorable(cluster)).archive?.id, before?.id);
}

async function beginsBesideIncompleteCopy(cluster: PgCluster, from: string, to: string): Promise<void> {
  const { id } = present((await untilRestorable(cluster)).archive, "an archive");
  await copy(from, to);
  await Deno.remove(join(to, id, "wal"), { recursive: true });
  // Without WAL, no backup in the copy is restorable.
  await switchTo(cluster, to);

  const { archive, backups } = await untilRestorable(cluster);
  assertNotEquals(archive?.id, id);
  assert(archive?.repository === to && backups.length === 1);
  assertEquals((await listNames(join(to, id, "base"))).sort(), (await listNames(join(from, id, "base"))).sort());
}

Deno.test(needing("the archive moves to a copy of its repository", "rclone"), async (t) => {
  await using repository = await createTestRepository();
  const [first, second, third] = [repository.path, join(repository.root, "second"), join(repository.root, "third")];
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, "backup-test-interval": "0" };
  await withPgCluster({ size: 2, flags }, async (cluster) => {
    await onPrimary(cluster, "create table notes (word text)");
    await runSteps(t, cluster, [
      [
        "the location is recorded, and the WAL since the copy is uploaded again",
        () => repairsRecentWal(cluster, first, second),
      ],
      ["a restore to latest from the old location is refused", () => refusesLatestFromOldLocation(cluster, first)],
      [
        "objects missing from an outdated copy are reported until they are copied too",
        () => reportsWhatAnOldCopyLacks(cluster, second, first),
      ],
      [
        "after moving back, a restore to latest from the second location is refused",
        () => refusesLatestFromOldLocation(cluster, second),
      ],
      ["nothing is written to an empty mount point at the new location", () => refusesEmptyMountPoint(cluster, first)],
      [
        "a copy without a restorable backup gets a new archive",
        () => beginsBesideIncompleteCopy(cluster, first, third),
      ],
    ]);
  });
});

Deno.test(needing("a move warns if the old location cannot be marked as ended", "rclone"), async () => {
  await using repository = await createTestRepository();
  const to = join(repository.root, "second");
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, "backup-test-interval": "0" };
  await withPgCluster({ size: 1, flags }, async (cluster) => {
    await untilRestorable(cluster);
    await copy(repository.path, to);

    await repository.setBlocked(true);
    assertMatch(await runCtl(cluster, `backup setup ${to} --yes`), /could not be marked as ended/);
  });
});
