// Tests an archive from which objects are lost or damaged. A restore must never end early without saying so. An audit
// compares the archive with the cluster's replicated state (`ARCHIVE`), and rewrites what it can.
//
// The archive "a" has the full backup 1, the incremental backup 2, and six WAL objects in segments of 0x1000 bytes.
// Day 0 is 2027-01-03. Timeline 3 forks from timeline 2 at 0/2064.
//
//   WAL_FILES      timeline   from     to       day
//   first          2          0/0      0/1000   2.5   Both backups need this one.
//   second         2          0/1000   0/2000   3
//                  2          0/2000   0/2384   7
//                  3          0/2000   0/3000   9
//   secondNewest   3          0/3000   0/3032   10
//   newest         3          0/3032   0/305A   11
//
// `lose()` deletes a file, and `damage()` overwrites it. `plan()` plans a restore, and `refusal()` returns the error if
// there is no plan. `COMPLETE_RESTORE` is the plan that starts from backup 2 and ends at 0/305A on timeline 3.

import { assert, assertEquals, assertMatch, assertNotEquals, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { messageOf, pathExists } from "../../base/mod.ts";
import {
  auditArchive,
  currentBackups,
  type ObjectStore,
  openArchivedWal,
  readArchiveContent,
  type WalArchive,
} from "../../pg/backup/archive/mod.ts";
import { addSampleBackup, backupDay, sampleBackup, sampleBackupJob } from "../../tests/kits/pg/archive/archive_kit.ts";
import {
  ARCHIVE,
  COMPLETE_RESTORE,
  type ForkedArchive,
  HISTORY,
  SEGMENT,
  TIMELINE_3_END,
  WAL_FILES,
  withForkedArchive,
} from "../../tests/kits/server/backup/forked_archive_kit.ts";

const LATEST = { kind: "latest" } as const;
/** The end of the second newest WAL object, which is from day 10. */
const END_WITHOUT_NEWEST_WAL = 0x3032;

/** Objects whose content is also in another object. */
const REDUNDANT_FILES = {
  "the archive's identity": "archives/a",
  "the copy of the archive's identity": "archives/a.2",
  "the full backup's catalog entry": "a/catalog/1",
  "the incremental backup's catalog entry": "a/catalog/2",
  "a manifest": "a/base/1/manifest",
  "the copy of a manifest": "a/base/2/manifest.copy",
};
const HISTORY_FILE = "a/history/00000003";
/** Objects that cannot be rebuilt from the replicated state. A backup's data is in numbered parts, here only part 0. */
const BACKUP_DATA_FILES = {
  "the full backup's data": "a/base/1/00000000",
  "the incremental backup's data": "a/base/2/00000000",
  "a backup's key-value store": "a/base/2/kv",
};

/** Audits an archive while no node has its WAL on disk any more. */
function auditWithoutLocalWal(store: ObjectStore, state: WalArchive = ARCHIVE): ReturnType<typeof auditArchive> {
  return auditArchive(store, state, () => Promise.resolve(null), "full");
}

/** Audits an archive while a node still has all of its WAL. */
function auditWithLocalWal(store: ObjectStore): ReturnType<typeof auditArchive> {
  return auditArchive(
    store,
    ARCHIVE,
    (range) => Promise.resolve(new Uint8Array(range.endLsn - range.startLsn)),
    "full",
  );
}

for (const [name, file] of Object.entries(REDUNDANT_FILES)) {
  Deno.test(`a restore is complete without ${name}`, () =>
    withForkedArchive(async ({ lose, plan }) => {
      await lose(file);

      assertEquals(await plan(LATEST), COMPLETE_RESTORE);
    }));
}

Deno.test("a restore is complete without the file that marks the directory as a repository", () =>
  withForkedArchive(async ({ lose, plan }) => {
    await lose("pgraft-target.json");

    assertEquals(await plan(LATEST), COMPLETE_RESTORE);
  }));

Deno.test("a restore is planned without a backup's key-value store, which it only warns of later", () =>
  withForkedArchive(async ({ lose, plan }) => {
    await lose("a/base/2/kv");

    assertEquals(await plan(LATEST), COMPLETE_RESTORE);
  }));

Deno.test("a restore starts from the full backup without the incremental backup's data", () =>
  withForkedArchive(async ({ lose, plan }) => {
    await lose("a/base/2/00000000");

    assertEquals(await plan(LATEST), { ...COMPLETE_RESTORE, backup: "1" });
  }));

const FATAL_LOSSES = [
  {
    name: "the current timeline's history",
    file: HISTORY_FILE,
    // Without it, only timeline 2 can be restored, which ends on day 7.
    error: /WAL of timeline 3 .*history.00000003.*--allow-short to restore only up to 2027-01-10/,
  },
  {
    name: "the full backup's data",
    file: "a/base/1/00000000",
    error: /Cannot restore the latest state[^]*a.base.1.00000000 is missing/,
  },
  { name: "the WAL that the backups need", file: WAL_FILES.first, error: /Cannot restore the latest state/ },
  {
    name: "some WAL of the old timeline",
    file: WAL_FILES.second,
    error: /is missing WAL from 0.1000 to 0.2000.*--allow-short/,
  },
  {
    name: "some WAL of the current timeline",
    file: WAL_FILES.secondNewest,
    error: /is missing WAL from 0.3000 to 0.3032.*--allow-short/,
  },
];

for (const { name, file, error } of FATAL_LOSSES) {
  Deno.test(`a restore is refused without ${name}`, () =>
    withForkedArchive(async ({ lose, refusal }) => {
      await lose(file);

      assertMatch(await refusal(LATEST), error);
    }));
}

Deno.test("a restore stops at missing WAL with --allow-short", () =>
  withForkedArchive(async ({ lose, plan }) => {
    await lose(WAL_FILES.second);

    assertEquals(await plan(LATEST, { allowShort: true }), { ...COMPLETE_RESTORE, endLsn: 0x1000 });
  }));

Deno.test("a restore ends before the newest WAL object if nothing shows that it existed", () =>
  withForkedArchive(async ({ lose, plan }) => {
    await lose(WAL_FILES.newest);

    assertEquals(await plan(LATEST), { ...COMPLETE_RESTORE, endLsn: END_WITHOUT_NEWEST_WAL });
  }));

Deno.test("a restore is refused if the cluster knows of WAL after the newest object", () =>
  withForkedArchive(async ({ lose, refusal }) => {
    await lose(WAL_FILES.newest);

    const error = await refusal(LATEST, { known: { archive: "a", ...ARCHIVE.position } });

    assertMatch(error, /has archived WAL up to 0.305A/);
  }));

Deno.test("a restore is refused if a backup ends after the newest WAL object", () =>
  withForkedArchive(async ({ store, lose, refusal }) => {
    // The backup of day 10 begins where the remaining WAL will end.
    const startLsn = 3 * SEGMENT;
    await addSampleBackup(store, ARCHIVE, sampleBackup(10, { timeline: 3, startLsn, endLsn: startLsn + 60 }));

    await lose(WAL_FILES.secondNewest);
    await lose(WAL_FILES.newest);

    assertMatch(await refusal(LATEST), /although backup 10 shows that WAL was archived.*--allow-short/);
  }));

Deno.test("readUpToDamage() returns the end of the WAL before a damaged object", () =>
  withForkedArchive(async ({ store, damage }) => {
    await damage(WAL_FILES.newest);
    const wal = await openArchivedWal(store, HISTORY, SEGMENT);
    const timeline = 3;

    const intact = await wal.readUpToDamage(timeline, TIMELINE_3_END);

    assertEquals(intact.endLsn, END_WITHOUT_NEWEST_WAL);
    assertEquals(intact.atMs, backupDay(10));
    assertMatch(messageOf(intact.damage), /is corrupted or forged/);
  }));

for (const [name, file] of Object.entries({ ...REDUNDANT_FILES, "a timeline's history": HISTORY_FILE })) {
  Deno.test(`an audit rewrites ${name} if it is lost`, () =>
    withForkedArchive(async ({ root, store, lose }) => {
      await lose(file);

      const { missing } = await auditWithoutLocalWal(store);

      assertEquals(missing, []);
      assert(await pathExists(join(root, file)));
    }));
}

for (const [name, file] of Object.entries(BACKUP_DATA_FILES)) {
  Deno.test(`an audit reports the loss of ${name}`, () =>
    withForkedArchive(async ({ root, store, lose }) => {
      await lose(file);

      const { missing } = await auditWithoutLocalWal(store);

      assertEquals(missing.length, 1);
      assert(!await pathExists(join(root, file)));
    }));
}

for (const [which, file] of Object.entries(WAL_FILES)) {
  Deno.test(`an audit finds no backup usable if WAL is lost permanently (${which} object)`, () =>
    withForkedArchive(async ({ root, store, lose }) => {
      await lose(file);

      const { missing } = await auditWithoutLocalWal(store);

      assertEquals(missing.map(({ kind }) => kind), ["wal"]);
      // These are the backups from which the newest archived state can be reached.
      assertEquals(currentBackups({ ...ARCHIVE, missing }), []);
      assert(!await pathExists(join(root, file)));
    }));

  Deno.test(`a later audit uploads lost WAL again from a node (${which} object)`, () =>
    withForkedArchive(async ({ store, lose, plan }) => {
      await lose(file);
      await auditWithoutLocalWal(store);

      const { missing } = await auditWithLocalWal(store);

      assertEquals(missing, []);
      assertEquals(await plan(LATEST), COMPLETE_RESTORE);
    }));
}

Deno.test("an audit removes a backup that the cluster does not list only if it is deleted or failed", () =>
  withForkedArchive(async ({ store }) => {
    // The cluster lists only backups 1 and 2. Backup 3 was partly deleted, 4 has failed, and 5 is complete.
    for (const day of [3, 4, 5]) await addSampleBackup(store, ARCHIVE, sampleBackup(day));
    await store.remove("base/3/00000000");
    const jobs = [{ ...sampleBackupJob("full"), id: "4", state: "failed" as const }];

    await auditWithoutLocalWal(store, { ...ARCHIVE, jobs });

    const content = await readArchiveContent(store);
    assertEquals(content?.backups.map(({ id }) => id), ["1", "2", "5"]);
    assertEquals(content?.refused, []);
  }));

/** A view of a store in which the first listing of one folder is wrongly empty. */
function hidingFolderOnce(store: ObjectStore, hidden: string): ObjectStore {
  let isHidden = true;
  const list: ObjectStore["list"] = (folder) => {
    if (folder !== hidden || !isHidden) return store.list(folder);
    isHidden = false;
    return Promise.resolve([]);
  };
  return { ...store, list };
}

Deno.test("a former primary's audit keeps a newer backup, even if a listing is wrongly empty", () =>
  withForkedArchive(async ({ store, plan }) => {
    const stateBeforeBackup2 = { ...ARCHIVE, backups: [sampleBackup(1)] };

    await auditWithoutLocalWal(hidingFolderOnce(store, "base/2"), stateBeforeBackup2);

    const { missing } = await auditWithoutLocalWal(store);
    assertEquals(missing, []);
    assertEquals(await plan(LATEST), COMPLETE_RESTORE);
  }));

/** Damages a file, and asserts that reading the whole archive finds only that. Returns the kind of the defect. */
async function damageAndClassify({ repository, damage }: ForkedArchive, file: string): Promise<string | undefined> {
  await damage(file);
  const defects = await repository.archive("a").run("find_defects", { currentArchive: () => Promise.resolve(ARCHIVE) });
  assertEquals(defects.length, 1);
  assertStringIncludes(defects[0]?.why ?? "", file);
  return defects[0]?.kind;
}

for (const [name, file] of Object.entries(REDUNDANT_FILES)) {
  Deno.test(`damage to ${name} is reported as that of a redundant copy`, () =>
    withForkedArchive(async (archive) => {
      const kind = await damageAndClassify(archive, file);

      assertEquals(kind, "copy");
    }));
}

for (const file of [HISTORY_FILE, ...Object.values(BACKUP_DATA_FILES), ...Object.values(WAL_FILES)]) {
  Deno.test(`damage to ${file} is reported as a real loss`, () =>
    withForkedArchive(async (archive) => {
      const kind = await damageAndClassify(archive, file);

      assertNotEquals(kind, "copy");
    }));
}
