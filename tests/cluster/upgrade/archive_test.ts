// A major upgrade from OLD to NEW starts a new archive of WAL and base backups in the backup repository. The former
// archive must stay usable. `upgradeBlock()` returns a command from the upgrade guide, `untilRestorable()` waits until
// everything committed is archived, and a preview is a temporary server that is restored from an archive.
//
// The steps of a test share one cluster and run in order. Without NEW, the tests are skipped, and LACKS_NEW adds the
// reason to their names.

import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { ARCHIVES_FOLDER } from "../../../pg/backup/archive/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  assertLedgerAt,
  BACKUP_WAIT_MS,
  createTestRepository,
  currentLedgerTime,
  onPrimary,
  runBackupCtl,
  untilBackups,
  untilRestorable,
  withPreview,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { LACKS_NEW, NEW, OLD, UPGRADE_WAIT_MS, upgradeBlock } from "../../kits/postgres/upgrade_kit.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";

const ignore = LACKS_NEW !== "";
const NO_RESTORE_TESTS = { "backup-test-interval": "0" };
/** Retains only the newest full backup, and those that `backup keep` protects. */
const SHORTEST_RETENTION = { "backup-keep-for": "0", "backup-keep-full": "1" };
/** The tests write one word at a time to the table `notes`. This lists them all. */
const SELECT_NOTES = "select string_agg(note, ' ' order by note) from notes";

function withOldCluster(
  { size, flags }: { size: number; flags: Record<string, string> },
  run: (cluster: PgCluster) => Promise<void>,
): Promise<void> {
  const allFlags = { ...flags, ...NO_RESTORE_TESTS, "postgresql-bin-dir": OLD.dir };
  return withPgCluster({ size, flags: allFlags, readyTimeoutMs: UPGRADE_WAIT_MS }, run);
}

/** Returns the notes in the preview that the command opens. */
function notesInPreview(node: PgNode, command: string): Promise<unknown> {
  return withPreview(node, command, async (session) => (await session.query(SELECT_NOTES)).rows[0]?.[0]);
}

function previewEndOf(archiveId: string): string {
  return `pgraft restore --preview --to latest --archive ${archiveId}`;
}

async function currentArchiveId(cluster: PgCluster): Promise<string> {
  return present((await untilRestorable(cluster)).archive, "an archive").id;
}

/** Waits until another archive than the old one has a base backup, and returns its ID. */
async function untilNewArchiveHasBackup(cluster: PgCluster, oldId: string): Promise<string> {
  const { archive } = await untilBackups(
    cluster,
    "the new archive has a backup",
    ({ archive, backups }) => archive?.id !== oldId && backups.length > 0,
  );
  return present(archive, "an archive").id;
}

/**
 * Writes the notes "first" and "old", upgrades, and writes "young". Returns the IDs of the former archive and of a base
 * backup in it, and a time at which there was only the first note.
 */
async function upgradeBetweenNotes(cluster: PgCluster): Promise<{ id: string; backup: string; firstNoteTime: string }> {
  const { primary } = await cluster.settled();
  await untilRestorable(cluster);
  await onPrimary(cluster, "create table notes (note text)", "insert into notes values ('first')");
  const { id, archived_at_ms: firstNoteMs } = present((await untilRestorable(cluster)).archive, "an archive");
  await onPrimary(cluster, "insert into notes values ('old')");
  await untilRestorable(cluster);

  await runShellOnNode(primary.agent, upgradeBlock("major"));
  await untilBackups(cluster, "a new archive begins", ({ archive }) => archive && archive.id !== id);
  await onPrimary(cluster, "insert into notes values ('young')");
  const { former_archives: [former] } = await untilRestorable(cluster);

  const backup = present(former?.backups[0], "an old backup").id;
  return { id, backup, firstNoteTime: new Date(firstNoteMs ?? 0).toISOString() };
}

Deno.test(`after an upgrade,${LACKS_NEW}`, { ignore }, async (t) => {
  const step = orderedSteps(t);
  await using repository = await createTestRepository();
  const flags = { ...repository.encryptedFlags, ...SHORTEST_RETENTION };

  await withOldCluster({ size: 1, flags }, async (cluster) => {
    const { primary } = await cluster.settled();
    const run = (script: string): Promise<string> => runShellOnNode(primary.agent, script);
    // The notes "first" and "old" go into the former archive, and "young" into the new one.
    const former = await upgradeBetweenNotes(cluster);
    const listFormerFiles = async (): Promise<string> =>
      (await run(`find ${repository.path} -type f -path '*${former.id}*'`)).trim();

    await step("backup list shows the former archive, and how to select it", async () => {
      const listed = await run("pgraft ctl backup list");

      assertMatch(listed, new RegExp(`former archive ${former.id} contains PostgreSQL ${OLD.major}`));
      assertStringIncludes(listed, `--archive ${former.id}`);
    });

    await step("a time before the upgrade is restored from the former archive", async () => {
      const notes = await notesInPreview(primary, `pgraft ctl backup restore --time ${former.firstNoteTime}`);

      assertEquals(notes, "first");
    });

    const newCluster = { size: 1, flags: { ...flags, ...NO_RESTORE_TESTS, "postgresql-bin-dir": NEW.dir } };
    await withRestoredCluster(newCluster, "pgraft restore --to latest", async (restored) => {
      await step("the latest state is restored from the new archive", async () => {
        assertEquals(await onPrimary(restored, SELECT_NOTES), "first old young");
      });

      await step("a restored cluster does not inherit the former archive", async () => {
        assertEquals((await untilRestorable(restored)).former_archives, []);
      });
    });

    await step("a kept backup makes the former archive outlast its retention", async () => {
      await run(`pgraft ctl backup keep ${former.backup}`);

      // Until the upgrade is finished, the archive is retained anyway. A new backup applies the retention.
      await run(upgradeBlock("finish"));
      await runBackupCtl(cluster, "create");

      assertStringIncludes(await run("pgraft ctl backup list"), `kept backup ${former.backup}`);
      assertStringIncludes(await listFormerFiles(), former.backup);
    });

    await step("the former archive expires once none of its backups is kept", async () => {
      await run(`pgraft ctl backup keep ${former.backup} --off`);

      await until(async () => assertEquals(await listFormerFiles(), ""), {
        what: "the former archive's files are deleted",
        timeoutMs: BACKUP_WAIT_MS,
      });
      assertEquals((await untilRestorable(cluster)).former_archives, []);
    });

    await step("the archives of the upgraded and of the restored cluster remain", async () => {
      const names = await listNames(join(repository.path, ARCHIVES_FOLDER));

      // Each archive has one entry `ID` here, and each of its backups an entry `ID.BACKUP`.
      const archiveIds = names.filter((name) => !name.includes("."));
      assertEquals(archiveIds.length, 2);
      await runBackupCtl(cluster, "verify");
    });
  });
});

Deno.test(`an upgrade while archiving fails${LACKS_NEW}`, { ignore }, async (t) => {
  await using repository = await createTestRepository();

  await withOldCluster({ size: 1, flags: repository.encryptedFlags }, async (cluster) => {
    const { primary } = await cluster.settled();
    await onPrimary(cluster, "create table notes (note text)", "insert into notes values ('first')");
    const archiveId = await currentArchiveId(cluster);
    await repository.setBlocked(true);
    await onPrimary(cluster, "insert into notes values ('waiting')");
    await untilBackups(cluster, "archiving fails", (state) => JSON.stringify(state).includes(ARCHIVE.failing));

    await t.step("is refused", async () => {
      const output = await runShellOnNode(primary.agent, `${upgradeBlock("major").trim()} 2>&1 || true`);

      assertMatch(output, /WAL archiving is failing.*An upgrade would discard/s);
    });

    await t.step("loses none of the WAL that waits to be archived", async () => {
      await repository.setBlocked(false);
      await untilRestorable(cluster);

      assertEquals(await notesInPreview(primary, previewEndOf(archiveId)), "first waiting");
    });
  });
});

// With this interval, the last commits reach the archive only if the upgrade or rollback itself uploads them.
const SET_LONG_UPLOAD_INTERVAL = "config set backup.upload_interval=10min";

Deno.test(`after an upgrade with a long upload_interval,${LACKS_NEW}`, { ignore }, async (t) => {
  await using repository = await createTestRepository();

  await withOldCluster({ size: 1, flags: repository.encryptedFlags }, async (cluster) => {
    const { primary } = await cluster.settled();
    const formerId = await currentArchiveId(cluster);
    await runCtl(cluster, SET_LONG_UPLOAD_INTERVAL);
    // The ledger's clients insert rows and record when each was acknowledged. The row counts are arbitrary.
    await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 50 });
    await ledger.untilAcknowledged(50);
    const beforeUpgrade = currentLedgerTime();
    await onPrimary(cluster, "create table notes as select 'last' as note");

    await runShellOnNode(primary.agent, upgradeBlock("major"));
    await untilNewArchiveHasBackup(cluster, formerId);

    await ledger.untilAcknowledged(5);
    // Rows are written on both sides of this time, so that a restore has some to leave out.
    const afterUpgrade = currentLedgerTime();
    await ledger.untilAcknowledged(5);
    await ledger.stop();
    // The new archive need not wait ten minutes for those rows.
    await runCtl(cluster, "config set backup.upload_interval=1s");
    await untilRestorable(cluster);

    await t.step("the former archive has the last commits", async () => {
      assertEquals(await notesInPreview(primary, previewEndOf(formerId)), "last");
    });

    // `assertLedgerAt()` expects every row that was acknowledged before the time, and none that was sent after it.
    for (const command of ["pgraft restore --preview --to", "pgraft ctl backup restore --time"]) {
      for (const [side, time] of Object.entries({ before: beforeUpgrade, after: afterUpgrade })) {
        await t.step(`${command} restores the rows of a time ${side} the upgrade`, async () => {
          await withPreview(
            primary,
            `${command} ${time.iso}`,
            (session) => assertLedgerAt(session, ledger.rows(), time),
          );
        });
      }
    }
  });
});

Deno.test(`a rollback archives the commits that it discards, despite a long upload_interval${LACKS_NEW}`, {
  ignore,
}, async () => {
  await using repository = await createTestRepository();

  await withOldCluster({ size: 3, flags: repository.flags }, async (cluster) => {
    const { primary } = await cluster.settled();
    const oldId = await currentArchiveId(cluster);
    await runCtl(cluster, SET_LONG_UPLOAD_INTERVAL);
    // This upgrade leaves one node on the old version, which makes a rollback possible.
    await runShellOnNode(primary.agent, upgradeBlock("keep-old"));
    const newId = await untilNewArchiveHasBackup(cluster, oldId);
    await onPrimary(cluster, "create table notes as select 'last' as note");

    await runShellOnNode(primary.agent, upgradeBlock("rollback"));

    // The cluster is back on OLD, but the discarded commit is in the archive that NEW wrote.
    assertEquals(await notesInPreview(primary, `${previewEndOf(newId)} --postgresql-bin-dir ${NEW.dir}`), "last");
  });
});
