// Tests backups across a major upgrade, which starts a new WAL archive. `upgradeBlock()` returns a command from the
// upgrade guide. The tests are skipped, and LACKS_NEW says why, unless a second major version is installed.

import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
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
import { startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { LACKS_NEW, NEW, OLD, UPGRADE_WAIT_MS, upgradeBlock } from "../../kits/postgres/upgrade_kit.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";

const formerArchiveMessage = (archive: string, major: number): RegExp =>
  new RegExp(`former archive ${archive} contains PostgreSQL ${major}`);
const keptBackupMessage = (backup: string): RegExp => new RegExp(`kept backup ${backup}`);

const NOTES = "select string_agg(note, ' ' order by note) from notes";

Deno.test(`the archive from before an upgrade is listed, can be restored, and expires${LACKS_NEW}`, {
  ignore: LACKS_NEW !== "",
}, async (t) => {
  await using target = await createTestRepository();
  const flags = {
    ...target.encryptedFlags,
    "backup-test-interval": "0",
    "backup-keep-for": "0",
    "backup-keep-full": "1",
  };
  const step = async (name: string, run: () => Promise<unknown>): Promise<void> =>
    assert(await t.step(name, async () => void await run()));
  const options = { size: 1, flags: { ...flags, "postgresql-bin-dir": OLD.dir }, readyTimeoutMs: UPGRADE_WAIT_MS };

  await withPgCluster(options, async (cluster) => {
    const { primary } = await cluster.settled();
    const run = (script: string): Promise<string> => runShellOnNode(primary.agent, script);
    const notesAt = (line: string): Promise<unknown> =>
      withPreview(primary, line, async (session) => (await session.query(NOTES)).rows[0]?.[0]);
    const filesOf = async (id: string): Promise<string> =>
      (await run(`find ${target.path} -type f -path '*${id}*'`)).trim();

    // The rows "first" and "old" go into the old archive, and "young" into the new one.
    await untilRestorable(cluster);
    await onPrimary(cluster, "create table notes (note text)", "insert into notes values ('first')");
    const { archive } = await untilRestorable(cluster);
    const { id, archived_at_ms: firstMs } = present(archive, "an archive");
    await onPrimary(cluster, "insert into notes values ('old')");
    await untilRestorable(cluster);

    await run(upgradeBlock("major"));
    await untilBackups(cluster, "a new archive begins", ({ archive }) => archive && archive.id !== id);
    await onPrimary(cluster, "insert into notes values ('young')");
    const { former_archives: [former] } = await untilRestorable(cluster);
    const backup = present(former?.backups[0], "an old backup").id;

    await step("backup list shows it, and a restore from it uses the old binaries", async () => {
      const listed = await run("pgraft ctl backup list");
      assertMatch(listed, formerArchiveMessage(id, OLD.major));
      assertStringIncludes(listed, `--archive ${id}`);
      assertEquals(await notesAt(`pgraft ctl backup restore --time ${new Date(firstMs ?? 0).toISOString()}`), "first");
    });

    await step("the latest state is in the new archive, on the first timeline", async () => {
      const restored = { size: 1, flags: { ...flags, "postgresql-bin-dir": NEW.dir } };
      await withRestoredCluster(restored, "pgraft restore --to latest", async (copy) => {
        assertEquals(await onPrimary(copy, NOTES), "first old young");
        assertEquals((await untilRestorable(copy)).former_archives, []);
      });
    });

    await step("it outlasts keep_for while the upgrade is unfinished or one of its backups is kept", async () => {
      await run(`pgraft ctl backup keep ${backup}\n${upgradeBlock("finish")}`);
      await runBackupCtl(cluster, "create");
      assertMatch(await run("pgraft ctl backup list"), keptBackupMessage(backup));
      assertStringIncludes(await filesOf(id), backup);
    });

    await step("it expires once no backup is kept, and the other archives remain", async () => {
      await run(`pgraft ctl backup keep ${backup} --off`);
      await until(async () => await filesOf(id) === "" || null, {
        what: "the old archive's files are deleted",
        timeoutMs: BACKUP_WAIT_MS,
      });
      assertEquals((await untilRestorable(cluster)).former_archives, []);
      const names = await listNames(join(target.path, ARCHIVES_FOLDER));
      assertEquals(names.filter((name) => !name.includes(".")).length, 2);
      await runBackupCtl(cluster, "verify");
    });
  });
});

Deno.test(`an upgrade is refused while archiving fails, so that no unarchived WAL is lost${LACKS_NEW}`, {
  ignore: LACKS_NEW !== "",
}, async () => {
  await using target = await createTestRepository();
  const flags = { ...target.encryptedFlags, "backup-test-interval": "0", "postgresql-bin-dir": OLD.dir };
  await withPgCluster({ size: 1, flags, readyTimeoutMs: UPGRADE_WAIT_MS }, async (cluster) => {
    const { primary } = await cluster.settled();
    await onPrimary(cluster, "create table notes (note text)", "insert into notes values ('first')");
    const { id } = present((await untilRestorable(cluster)).archive, "an archive");

    await target.setBlocked(true);
    await onPrimary(cluster, "insert into notes values ('waiting')");
    await untilBackups(
      cluster,
      "archiving fails",
      (backups) => JSON.stringify(backups).includes(ARCHIVE.failing),
    );

    const output = await runShellOnNode(primary.agent, `${upgradeBlock("major").trim()} 2>&1 || true`);

    await target.setBlocked(false);
    await untilRestorable(cluster);
    await withPreview(primary, `pgraft restore --preview --to latest --archive ${id}`, async (session) => {
      assertEquals((await session.query(NOTES)).rows, [["first waiting"]]);
    });
    assertMatch(output, /WAL archiving is failing.*An upgrade would discard/s);
  });
});

Deno.test(`restores on both sides of an upgrade match a ledger, despite a long upload_interval${LACKS_NEW}`, {
  ignore: LACKS_NEW !== "",
}, async (t) => {
  await using target = await createTestRepository();
  const flags = { ...target.encryptedFlags, "backup-test-interval": "0", "postgresql-bin-dir": OLD.dir };
  await withPgCluster({ size: 1, flags, readyTimeoutMs: UPGRADE_WAIT_MS }, async (cluster) => {
    const { primary } = await cluster.settled();
    const { id } = present((await untilRestorable(cluster)).archive, "an archive");
    await runCtl(cluster, "config set backup.upload_interval=10min");

    // The ledger's clients insert rows and record when each was acknowledged.
    await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 50 });
    await ledger.untilAcknowledged(50);
    const before = currentLedgerTime();
    await onPrimary(cluster, "create table notes as select 'last' as note");

    await runShellOnNode(primary.agent, upgradeBlock("major"));
    await untilBackups(
      cluster,
      "the new archive has a backup",
      (state) => state.archive?.id !== id && state.backups.length > 0,
    );
    await ledger.untilAcknowledged(5);
    const after = currentLedgerTime();
    await ledger.untilAcknowledged(5);
    await ledger.stop();

    await runCtl(cluster, "config set backup.upload_interval=1s");
    await untilRestorable(cluster);

    await t.step(
      "the old archive has the last commits",
      () =>
        withPreview(primary, `pgraft restore --preview --to latest --archive ${id}`, async (session) => {
          assertEquals((await session.query(NOTES)).rows, [["last"]]);
        }),
    );

    for (const command of ["restore --preview --to", "ctl backup restore --time"]) {
      await t.step(`${command} chooses the archive by the time`, async () => {
        for (const time of [before, after]) {
          await withPreview(
            primary,
            `pgraft ${command} ${time.iso}`,
            (session) => assertLedgerAt(session, ledger.rows(), time),
          );
        }
      });
    }
  });
});

Deno.test(`the commits that a rollback discards are archived, despite a long upload_interval${LACKS_NEW}`, {
  ignore: LACKS_NEW !== "",
}, async () => {
  await using target = await createTestRepository();
  const flags = { ...target.flags, "backup-test-interval": "0", "postgresql-bin-dir": OLD.dir };
  await withPgCluster({ flags, readyTimeoutMs: UPGRADE_WAIT_MS }, async (cluster) => {
    const { primary } = await cluster.settled();
    const { archive: old } = await untilRestorable(cluster);
    await runCtl(cluster, "config set backup.upload_interval=10min");
    await runShellOnNode(primary.agent, upgradeBlock("keep-old"));
    const { archive } = await untilBackups(
      cluster,
      "the new archive has a backup",
      (state) => state.archive?.id !== old?.id && state.backups.length > 0,
    );
    await onPrimary(cluster, "create table notes as select 'last' as note");

    await runShellOnNode(primary.agent, upgradeBlock("rollback"));

    const line = `pgraft restore --preview --to latest --archive ${archive?.id} --postgresql-bin-dir ${NEW.dir}`;
    assertEquals((await withPreview(primary, line, (session) => session.query(NOTES))).rows, [["last"]]);
  });
});
