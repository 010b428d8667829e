/**
 * Tests moving an archive, a cluster's backups and WAL, to another repository. As docs/operate/backup-copies.md says,
 * the operator copies the files with rclone and then switches the cluster over. The cluster audits the copy for missing
 * objects, and marks the old location as ended.
 *
 * The steps run in order: the archive moves from `first` to `second`, back to `first`, and on to `third`. They commit
 * words to the table `notes`, so that a restore shows which WAL it had.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`.
 * `docBlock()` returns a command from the documentation, with some words replaced. A preview is a temporary read-only
 * server that is restored from the archive.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { runAsNodeUser } from "../../kits/nodes/mod.ts";
import {
  createTestRepository,
  finishSegments,
  flagsOfNode,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { step } from "../../kits/steps.ts";
import { REPOSITORY } from "../../wording/patterns/repository.ts";
import {
  createNodeDirectory,
  EXIT_FAILURE,
  NO_SCHEDULED_VERIFY,
  queryPreview,
  restorableArchiveId,
} from "./support.ts";

const ARCHIVE_HAS_MOVED = /stopped writing to this archive .*--allow-short/;

Deno.test(needing("the archive moves to a copy of its repository", "rclone"), async (t) => {
  await using repository = await createTestRepository();
  const first = repository.path;
  const second = join(repository.root, "second");
  const third = join(repository.root, "third");
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...NO_SCHEDULED_VERIFY };
  await withPgCluster({ size: 2, flags }, async (cluster) => {
    await onPrimary(cluster, "create table notes (word text)");

    await runFreshCopySteps(t, cluster, first, second);
    await runOutdatedCopySteps(t, cluster, second, first);
    await runUnmountSteps(t, cluster, first);
    await runUselessCopySteps(t, cluster, first, third);
  });
});

async function copyAsInGuide(block: string, from: string, to: string): Promise<void> {
  await createNodeDirectory(to, { recursive: true });
  const replacements = {
    "sudo -u postgres": "RCLONE_CONFIG=/dev/null",
    "/mnt/backups/shop": from,
    "/mnt/new/shop": to,
  };
  await runAsNodeUser("sh", "-ec", docBlock(block, replacements));
}

function copyRepository(from: string, to: string): Promise<void> {
  return copyAsInGuide("docs/operate/backup-copies.md#move-copy", from, to);
}

async function switchTo(cluster: PgCluster, path: string): Promise<void> {
  const script = docBlock("docs/operate/backup-copies.md#move-switch", { "/mnt/new/shop": `${path} --yes` });
  await runShellOnNode(cluster.node(1).agent, script);
}

/** Commits a word, and waits until it is archived. */
async function commitWord(cluster: PgCluster, word: string): Promise<BackupsJson> {
  await onPrimary(cluster, `insert into notes values ('${word}')`);
  return await untilRestorable(cluster);
}

/** Opens a preview, and returns the words in its table `notes`. */
function restoreWords(cluster: PgCluster, restoreFlags: string): Promise<unknown> {
  const sql = "select string_agg(word, ' ') from notes";
  return queryPreview(cluster.node(1), `pgraft restore --preview ${restoreFlags}`, sql);
}

/** Asserts that a restore to the latest state from `path` fails, and returns its output. */
function refusalToRestoreFrom(cluster: PgCluster, path: string): Promise<string> {
  const command = `pgraft restore --preview --to latest --repository ${path}`;
  return runWithNodeFlags(flagsOfNode(cluster.node(1)), command, EXIT_FAILURE);
}

/** Asserts that the archive is now at `path`, and waits until its contents have been audited. */
async function untilAudited(cluster: PgCluster, path: string): Promise<BackupsJson> {
  const { archive }: BackupsJson = JSON.parse(await runCtl(cluster, "backup list --json"));
  assertEquals(archive?.repository, path);
  return await untilBackups(cluster, "the copy is audited", ({ archive }) => archive?.audited_at_ms);
}

async function switchOverAndArchive(cluster: PgCluster): Promise<void> {
  await runCtl(cluster, "switchover --yes");
  await cluster.settled();
  await finishSegments(cluster, 1);
  await untilRestorable(cluster);
}

/** Moves to a copy that lacks only the most recent WAL. */
async function runFreshCopySteps(t: Deno.TestContext, cluster: PgCluster, from: string, to: string): Promise<void> {
  const before = await commitWord(cluster, "copied");
  await copyRepository(from, to);
  await commitWord(cluster, "between");

  await step(t, "the archive continues at the new location with the same backups", async () => {
    await switchTo(cluster, to);

    const { archive, backups } = await untilAudited(cluster, to);
    assertEquals(archive?.id, before.archive?.id);
    assertEquals(backups, before.backups);
  });

  await step(t, "the WAL from between the copy and the switch is uploaded again", async () => {
    const { health } = await commitWord(cluster, "moved");

    assertEquals(health?.problems, []);
    assertEquals(await restoreWords(cluster, `--to latest --repository ${to}`), [["copied between moved"]]);
  });

  await step(t, "a restore to latest from the old location is refused", async () => {
    assertMatch(await refusalToRestoreFrom(cluster, from), ARCHIVE_HAS_MOVED);
  });
}

/** Moves to a copy that lacks the word "late", the backup `between`, and what two new primaries have written. */
async function runOutdatedCopySteps(t: Deno.TestContext, cluster: PgCluster, from: string, to: string): Promise<void> {
  await copyRepository(from, to);
  const before = await commitWord(cluster, "late");
  await runBackupCtl(cluster, "create between");
  await switchOverAndArchive(cluster);
  await switchOverAndArchive(cluster);

  await step(t, "objects that an outdated copy lacks are reported", async () => {
    await switchTo(cluster, to);

    const { archive, health, warnings } = await untilAudited(cluster, to);
    assertEquals(archive?.id, before.archive?.id);
    assertMatch(`${health?.problems} ${warnings}`, /is missing/);
  });

  await step(t, "copying the rest clears the reports", async () => {
    await copyAsInGuide("docs/operate/backup-copies.md#move-rest", from, to);
    await untilRestorable(cluster);
    await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/backup-copies.md#move-verify"));

    const { health, warnings, backups } = await commitWord(cluster, "back");
    assertEquals(health?.problems, []);
    assertEquals(warnings, []);
    assertEquals(backups.filter(({ damage }) => damage), []);
  });

  await step(t, "the backup that the copy lacked can be restored", async () => {
    // Here `between` names the backup, which followed the word "late". The first three words are from the first move.
    assertEquals(await restoreWords(cluster, `--to between --repository ${to}`), [["copied between moved late"]]);
  });

  await step(t, "a restore to latest has every commit from both moves", async () => {
    assertEquals(await restoreWords(cluster, `--to latest --repository ${to}`), [["copied between moved late back"]]);
  });

  await step(t, "after moving back, a restore to latest from the second location is refused", async () => {
    assertMatch(await refusalToRestoreFrom(cluster, from), ARCHIVE_HAS_MOVED);
  });
}

/** Replaces the repository with an empty directory, as when its disk is unmounted, and puts it back. */
async function runUnmountSteps(t: Deno.TestContext, cluster: PgCluster, path: string): Promise<void> {
  const archiveId = await restorableArchiveId(cluster);

  await step(t, "both nodes report an empty mount point at the new location", async () => {
    await Deno.rename(path, `${path}.unmounted`);
    await createNodeDirectory(path);

    await untilBackups(cluster, "both nodes report the empty directory", ({ health }) => {
      // A node notices this by the absence of the file that marks a directory as a repository.
      const reports = health?.problems.filter((text) => /^node\d/.test(text) && REPOSITORY.markerLost.test(text));
      return reports?.length === 2;
    });
  });

  await step(t, "no object is written to the empty mount point", async () => {
    // `.drafts` is for unfinished uploads.
    assertEquals((await listNames(path)).filter((name) => name !== ".drafts"), []);
  });

  await step(t, "the same archive continues once the disk is back", async () => {
    await Deno.remove(path, { recursive: true });
    await Deno.rename(`${path}.unmounted`, path);

    assertEquals(await restorableArchiveId(cluster), archiveId);
  });
}

/** Moves to a copy without WAL, in which no backup is restorable. */
async function runUselessCopySteps(t: Deno.TestContext, cluster: PgCluster, from: string, to: string): Promise<void> {
  const oldArchiveId = await restorableArchiveId(cluster);
  await copyRepository(from, to);
  await Deno.remove(join(to, oldArchiveId, "wal"), { recursive: true });

  await step(t, "a copy without a restorable backup gets a new archive", async () => {
    await switchTo(cluster, to);

    const { archive, backups } = await untilRestorable(cluster);
    assertNotEquals(archive?.id, oldArchiveId);
    assertEquals(archive?.repository, to);
    assertEquals(backups.length, 1);
  });

  await step(t, "the copied backups are left alone beside the new archive", async () => {
    const copiedBackups = await listNames(join(to, oldArchiveId, "base"));
    const originalBackups = await listNames(join(from, oldArchiveId, "base"));

    assertEquals(copiedBackups.toSorted(), originalBackups.toSorted());
  });
}

Deno.test(needing("a move warns if the old location cannot be marked as ended", "rclone"), async () => {
  await using repository = await createTestRepository();
  const newLocation = join(repository.root, "second");
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...NO_SCHEDULED_VERIFY };
  await withPgCluster({ size: 1, flags }, async (cluster) => {
    await untilRestorable(cluster);
    await copyRepository(repository.path, newLocation);
    await repository.setBlocked(true);

    const output = await runCtl(cluster, `backup setup ${newLocation} --yes`);

    assertMatch(output, /could not be marked as ended/);
  });
});
