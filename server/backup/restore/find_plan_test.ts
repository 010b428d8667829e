// Tests which archive, backup and timeline a restore uses. A repository can hold several archives, each with the
// backups and WAL of one cluster. `plan()` plans a restore, and `refusal()` returns the error if there is no plan.
//
// `withForkedArchive()` provides the archive "a". A backup's ID is its day, and `backupDay(0)` is 2027-01-03.
//
//   day  1 (01-04)  full backup 1
//   day  2          incremental backup 2
//   day  7 (01-10)  the last WAL of timeline 2, up to `TIMELINE_2_END`
//   day  8          a failover abandons timeline 2 for timeline 3
//   day 11 (01-14)  the last WAL of timeline 3, up to `TIMELINE_3_END` (0/305A)
//
// The option `known` is what a running cluster knows about its archive: how far it reaches, and what is damaged.

import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { present } from "../../../base/mod.ts";
import {
  createArchiveMetadata,
  createFolderEntries,
  openArchivedWal,
  planRandomRestore,
  planRestore,
  readArchiveContent,
  removeBackupObjects,
  type RestoreTarget,
  type WalArchive,
  walFolderName,
} from "../../../pg/backup/archive/mod.ts";
import {
  addSampleBackup,
  addSampleWal,
  backupDay,
  sampleArchive,
  sampleBackup,
} from "../../../tests/kits/pg/archive/archive_kit.ts";
import {
  ARCHIVE,
  type ForkedArchive,
  HISTORY,
  KEYS,
  SEGMENT,
  TIMELINE_2_END,
  TIMELINE_3_END,
  WAL_FILES,
  withForkedArchive,
} from "../../../tests/kits/server/backup/forked_archive_kit.ts";
import { openAsWriter } from "../../../tests/kits/server/backup/writer_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { REPOSITORY } from "../../../tests/wording/patterns/repository.ts";
import { RESTORE_PLAN } from "../../../tests/wording/patterns/restore_plan.ts";
import { generateBackupKey } from "../key_files.ts";
import { listArchives, readOtherArchives } from "../repository/archives.ts";
import { writeEndNotice } from "../repository/marker.ts";
import type { BackupRepository } from "../repository/repository.ts";
import { describeState } from "./summary.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const LATEST = { kind: "latest" } as const;
const RESTORE_ON_TIMELINE_2 = { backup: "2", timeline: 2, endLsn: TIMELINE_2_END };
const RESTORE_ON_TIMELINE_3 = { backup: "2", timeline: 3, endLsn: TIMELINE_3_END };

function atDay(day: number): RestoreTarget {
  return { kind: "time", atMs: backupDay(day) };
}

Deno.test("a restore skips a backup that the cluster knows to be damaged", () =>
  withForkedArchive(async ({ plan }) => {
    const known = { archive: "a", lsn: 0, atMs: 0, damaged: ["2"] };

    assertEquals(await plan(LATEST, { known }), { ...RESTORE_ON_TIMELINE_3, backup: "1" });
  }));

Deno.test("a restore is refused without the key of the newest WAL", () =>
  withForkedArchive(async ({ root, refusal }) => {
    const withNewKey = await openAsWriter(root, [...KEYS, generateBackupKey()]);
    await addSampleWal(withNewKey.archive("a"), {
      timeline: 3,
      startLsn: TIMELINE_3_END,
      endLsn: TIMELINE_3_END + 1,
      atMs: backupDay(12),
    });

    assertMatch(await refusal(LATEST), REPOSITORY.unknownKey);
  }));

Deno.test("a restore to a time follows the timeline that was current then", () =>
  withForkedArchive(async ({ plan }) => {
    assertEquals(await plan(atDay(6)), RESTORE_ON_TIMELINE_2);
    assertEquals(await plan(atDay(7.5)), RESTORE_ON_TIMELINE_2);
    assertEquals(await plan(atDay(8)), RESTORE_ON_TIMELINE_3);
  }));

Deno.test("a restore follows an abandoned timeline on request", () =>
  withForkedArchive(async ({ plan }) => {
    assertEquals(await plan(LATEST, { timeline: 2 }), RESTORE_ON_TIMELINE_2);
  }));

Deno.test("a restore to a time after the newest WAL is refused", () =>
  withForkedArchive(async ({ refusal }) => {
    assertMatch(
      await refusal(atDay(12)),
      /Available recovery windows:\n.*\n.*the abandoned timeline 2 up to 2027-01-10/,
    );
  }));

Deno.test("a restore to a time after the newest WAL works if the cluster has written nothing since", () =>
  withForkedArchive(async ({ plan }) => {
    const known = { archive: "a", lsn: TIMELINE_3_END, atMs: backupDay(13) };

    assertEquals(await plan(atDay(12), { known }), RESTORE_ON_TIMELINE_3);
  }));

/** Within the archived WAL of timeline 3, at 0/3008. */
const TIMELINE_4_BEGIN = 3 * SEGMENT + 8;

/** Runs a test in which a timeline 4 has archived its history, but no WAL. */
function withEmptyTimeline4(run: (fixture: ForkedArchive) => Promise<void>): Promise<void> {
  return withForkedArchive(async (fixture) => {
    const history = [...HISTORY, { timeline: 4, beginLsn: TIMELINE_4_BEGIN }];
    await createArchiveMetadata(fixture.store, { ...ARCHIVE, history });
    await run(fixture);
  });
}

Deno.test("a timeline without WAL is not chosen for the latest state", () =>
  withEmptyTimeline4(async ({ plan }) => {
    assertEquals(await plan(LATEST), RESTORE_ON_TIMELINE_3);
  }));

Deno.test("a timeline without WAL is restored up to its beginning on request", () =>
  withEmptyTimeline4(async ({ plan }) => {
    assertEquals(await plan(LATEST, { timeline: 4 }), { backup: "2", timeline: 4, endLsn: TIMELINE_4_BEGIN });
  }));

Deno.test("a timeline without WAL is refused if the cluster has archived some on it", () =>
  withEmptyTimeline4(async ({ refusal }) => {
    const known = { archive: "a", timeline: 4, lsn: TIMELINE_3_END, atMs: 0 };

    assertMatch(await refusal(LATEST, { known }), /has archived WAL up to 0.305A/);
  }));

Deno.test("a timeline without WAL does not hide a gap in the one before it", () =>
  withEmptyTimeline4(async ({ lose, refusal }) => {
    // This object holds 0/3000 to 0/3032 of timeline 3, where timeline 4 begins.
    await lose(WAL_FILES.secondNewest);

    assertMatch(await refusal(LATEST), /is missing WAL from 0.3000 to 0.3032.*--allow-short/);
  }));

Deno.test("WAL of an abandoned timeline is used up to the fork, even if only its successor archived a history", () =>
  withForkedArchive(async ({ store }) => {
    // Timelines 4 and 5 were abandoned. Only 4 has archived WAL, and only 5 a history.
    const forkLsn = 3 * SEGMENT + 200;
    const abandoned = [...HISTORY, { timeline: 4, beginLsn: forkLsn }, { timeline: 5, beginLsn: 4 * SEGMENT + 8 }];
    await createArchiveMetadata(store, { ...ARCHIVE, history: abandoned });
    await addSampleWal(store, { timeline: 4, startLsn: 3 * SEGMENT, endLsn: 4 * SEGMENT, atMs: 0 });
    const current = [...HISTORY, { timeline: 6, beginLsn: 4 * SEGMENT + 50 }];

    const wal = await openArchivedWal(store, current, SEGMENT);

    assertEquals(wal.stretches.map(({ endLsn }) => endLsn), [forkLsn]);
  }));

// A cluster that moves to another repository leaves a notice in the old one. Its right to write to an archive is a
// claim with a rising number, and the archive "a" was written under claim 2. `movedAtClaim` is the first claim after
// the move, so WAL with that claim shows that this is the repository in which the cluster has continued.

const ARCHIVE_MOVED = /stopped writing to this archive .* in s3:..new.*--allow-short/;

Deno.test("the latest state of an archive that has moved is restored only with --allow-short", () =>
  withForkedArchive(async ({ access, plan, refusal }) => {
    await writeEndNotice(access, { archive: "a", next: "s3://new", movedAtClaim: null });

    assertMatch(await refusal(LATEST), ARCHIVE_MOVED);
    assertEquals(await plan(LATEST, { allowShort: true }), RESTORE_ON_TIMELINE_3);
  }));

/** Makes the archive look as if the cluster had continued on timeline 3 under this claim. */
function continueArchive({ store }: ForkedArchive, { claim }: { claim: number }): Promise<unknown> {
  return createFolderEntries(store, walFolderName(claim, 3, TIMELINE_3_END));
}

Deno.test("the notice of a move is ignored once the archive has continued here", () =>
  withForkedArchive(async (archive) => {
    await writeEndNotice(archive.access, { archive: "a", next: "s3://new", movedAtClaim: 3 });
    assertMatch(await archive.refusal(LATEST), ARCHIVE_MOVED);

    await continueArchive(archive, { claim: 3 });

    assertEquals(await archive.plan(LATEST), RESTORE_ON_TIMELINE_3);
  }));

Deno.test("the notice of a second move replaces that of the first", () =>
  withForkedArchive(async (archive) => {
    await writeEndNotice(archive.access, { archive: "a", next: "s3://new", movedAtClaim: 3 });
    await continueArchive(archive, { claim: 3 });

    await writeEndNotice(archive.access, { archive: "a", next: "s3://new", movedAtClaim: 4 });

    assertMatch(await archive.refusal(LATEST), ARCHIVE_MOVED);
  }));

/** Adds an archive without backups or WAL. */
async function addEmptyArchive(repository: BackupRepository, fields: Partial<WalArchive>): Promise<WalArchive> {
  const archive = sampleArchive(fields);
  await createArchiveMetadata(repository.archive(archive.id), archive);
  return archive;
}

/** Makes an archive restorable, with a backup on one day and a segment of WAL that reaches another. */
async function addBackupAndWal(
  repository: BackupRepository,
  archive: WalArchive,
  { day, walUntilDay }: { day: number; walUntilDay: number },
): Promise<void> {
  const store = repository.archive(archive.id);
  const { timeline } = present(archive.history.at(-1), "a timeline");
  await addSampleBackup(store, archive, sampleBackup(day, { timeline }));
  await addSampleWal(store, { timeline, startLsn: 0, endLsn: SEGMENT, atMs: backupDay(walUntilDay) });
}

/** The archive of a second cluster, such as one that was restored as a rehearsal. */
const REHEARSAL = { id: "b", bootstrappedAtMs: backupDay(11), history: [{ timeline: 3, beginLsn: 0 }] };
/** The window of the second archive begins with its backup on day 12. */
const OFFERS_BOTH_ARCHIVES = /Choose one with --archive:[^]*archive b: 2027-01-15/;

Deno.test("a second archive makes --archive necessary, even if it has no backup", () =>
  withForkedArchive(async ({ repository, plan, refusal }) => {
    await addEmptyArchive(repository, REHEARSAL);

    assertMatch(
      await refusal(LATEST),
      /--archive:\n {2}archive a: 2027-01-04\S+ to 2027-01-14[^]*archive b: no completed backup/,
    );
    assertEquals(await plan(LATEST, { archive: "a" }), RESTORE_ON_TIMELINE_3);
  }));

Deno.test("a second archive makes --archive necessary, even for a time that only one of them covers", () =>
  withForkedArchive(async ({ repository, refusal }) => {
    await addBackupAndWal(repository, await addEmptyArchive(repository, REHEARSAL), { day: 12, walUntilDay: 14 });

    assertMatch(await refusal(LATEST), OFFERS_BOTH_ARCHIVES);
    assertMatch(await refusal(atDay(10)), OFFERS_BOTH_ARCHIVES);
    assertMatch(await refusal(atDay(13)), OFFERS_BOTH_ARCHIVES);
  }));

Deno.test("a second archive makes --archive necessary, even if the first cannot be restored any more", () =>
  withForkedArchive(async ({ repository, store, lose, plan, refusal }) => {
    await addBackupAndWal(repository, await addEmptyArchive(repository, REHEARSAL), { day: 12, walUntilDay: 14 });

    // Both backups of the archive "a" need this WAL.
    await lose(WAL_FILES.first);
    assertMatch(await refusal(LATEST), OFFERS_BOTH_ARCHIVES);

    for (const id of ["1", "2"]) await removeBackupObjects(store, id);
    assertMatch(await refusal(LATEST), OFFERS_BOTH_ARCHIVES);
    assertEquals(await plan(LATEST, { archive: "b" }), { backup: "12", timeline: 3, endLsn: SEGMENT });
  }));

Deno.test("the error that asks for --archive shows the origin of each archive", (t) =>
  withForkedArchive(async ({ repository, refusal }) => {
    // `origin` is the archive that the same cluster wrote before. `systemId` changes with a major upgrade.
    const others: Partial<WalArchive>[] = [
      { id: "b", host: "staging1", bootstrappedAtMs: backupDay(11) },
      { id: "c", origin: { id: "a", closedBy: "recovery" } },
      { id: "d", origin: { id: "c", closedBy: "lost_claim" } },
      { id: "e", origin: { id: "d", closedBy: null }, follows: ["d"], systemId: "2" },
      { id: "f", origin: { id: "e", closedBy: null }, systemId: "2" },
      { id: "f1", systemId: "2" },
    ];
    for (const other of others) await addEmptyArchive(repository, { host: "db1", beganAtMs: backupDay(12), ...other });

    const error = await refusal(LATEST);

    assertMatch(error, RESTORE_PLAN.restoredOnHost("b", "staging1", "a"));
    const [_heading, ...archiveLines] = error.split("\n");
    await assertWording(t, archiveLines.join("\n"));
  }));

Deno.test("readOtherArchives() orders archives by their IDs, unless one is the other's origin", () =>
  withForkedArchive(async ({ repository }) => {
    const own = await addEmptyArchive(repository, { id: "c", follows: ["a"], origin: { id: "e", closedBy: null } });
    await addEmptyArchive(repository, { id: "b" });
    await addEmptyArchive(repository, { id: "b1", origin: { id: "c", closedBy: "recovery" } });
    await addEmptyArchive(repository, { id: "d" });
    await addEmptyArchive(repository, { id: "e" });

    const others = await readOtherArchives(repository, await listArchives(repository), own);

    // "a" is left out because "c" has superseded it. "b1" comes from "c", which comes from "e".
    assertEquals(others.map(({ id, isNewer }) => ({ id, isNewer })), [
      { id: "b", isNewer: false },
      { id: "b1", isNewer: true },
      { id: "d", isNewer: true },
      { id: "e", isNewer: false },
    ]);
  }));

// A major upgrade, or its rollback, starts an archive that supersedes those in `follows`.

const FIRST_TIMELINE = [{ timeline: 1, beginLsn: 0 }];
const UPGRADE = { id: "b", follows: ["a"], beganAtMs: backupDay(12), history: FIRST_TIMELINE };
const ROLLBACK = { id: "c", follows: ["a", "b"], beganAtMs: backupDay(13), history: FIRST_TIMELINE };

/** Runs a test after an upgrade on day 12, whose archive has the backup 12. */
function withUpgrade(run: (fixture: ForkedArchive) => Promise<void>): Promise<void> {
  return withForkedArchive(async (fixture) => {
    const archive = await addEmptyArchive(fixture.repository, UPGRADE);
    await addBackupAndWal(fixture.repository, archive, { day: 12, walUntilDay: 12.5 });
    await run(fixture);
  });
}

Deno.test("a superseded archive is restored only with --archive, even while its successor has no backup", () =>
  withForkedArchive(async ({ repository, plan, refusal }) => {
    await addEmptyArchive(repository, UPGRADE);

    assertMatch(await refusal(LATEST), /requires --archive/);
    assertEquals(await plan(LATEST, { archive: "a" }), RESTORE_ON_TIMELINE_3);
  }));

Deno.test("after an upgrade, the target's time selects the archive", () =>
  withUpgrade(async ({ plan }) => {
    assertEquals((await plan(LATEST)).backup, "12");
    assertEquals((await plan(atDay(10))).backup, "2");
  }));

Deno.test("after an upgrade, the superseded archive need not be readable", () =>
  withUpgrade(async ({ damage, plan }) => {
    for (const file of ["a/catalog/1", "a/catalog/2", "archives/a.1", "archives/a.2"]) await damage(file);

    assertEquals((await plan(LATEST)).backup, "12");
    assertEquals((await plan(atDay(12.2))).backup, "12");
  }));

Deno.test("after a rollback, the latest state comes only from the rollback's archive", () =>
  withUpgrade(async ({ repository, plan, refusal }) => {
    const archive = await addEmptyArchive(repository, ROLLBACK);
    assertMatch(await refusal(LATEST), /requires --archive/);

    await addBackupAndWal(repository, archive, { day: 13, walUntilDay: 13.5 });

    assertEquals((await plan(LATEST)).backup, "13");
  }));

Deno.test("an archive is not superseded by one that began before its last WAL", () =>
  withUpgrade(async ({ repository, refusal }) => {
    await addBackupAndWal(repository, await addEmptyArchive(repository, ROLLBACK), { day: 13, walUntilDay: 13.5 });

    // The WAL of "c" reaches day 13.5, so its cluster was still running when "d" began.
    await addEmptyArchive(repository, {
      id: "d",
      follows: ["a", "b", "c"],
      beganAtMs: backupDay(13.2),
      history: FIRST_TIMELINE,
    });

    assertMatch(await refusal(LATEST), /several archives/);
  }));

// A test restore goes to a random time. A chain is a full backup and the incremental ones that build on it.

/** Adds the full backup 3, and calls `planRandomRestore()` with the random number 0.5. */
async function planTestRestore(
  { store }: ForkedArchive,
  missing: WalArchive["missing"] = [],
): Promise<ReturnType<typeof planRandomRestore>> {
  const archive = { ...ARCHIVE, backups: [...ARCHIVE.backups, sampleBackup(3)], missing };
  await addSampleBackup(store, archive, sampleBackup(3));
  return planRandomRestore(present(await readArchiveContent(store), "an archive"), archive, 0.5);
}

Deno.test("planRandomRestore() picks a time after an incremental backup of the oldest chain", () =>
  withForkedArchive(async (archive) => {
    const plan = await planTestRestore(archive);

    assertEquals(plan?.chain.map(({ id }) => id), ["1", "2"]);
    // This is halfway between the ends of the backups 2 and 3, each of which took a minute.
    assertEquals(plan?.stop, { kind: "time", atMs: backupDay(2.5) + 60_000 });
  }));

Deno.test("planRandomRestore() skips a chain whose full backup is lost", () =>
  withForkedArchive(async (archive) => {
    const plan = await planTestRestore(archive, [{ kind: "backup", id: "1", why: "" }]);

    assertEquals(plan?.backup.id, "3");
  }));

const RESTORED_TIMES: { name: string; to: RestoreTarget; day: number }[] = [
  { name: "the time of the newest WAL for the latest state", to: LATEST, day: 11 },
  { name: "the requested time", to: atDay(9), day: 9 },
  { name: "the time of a named backup", to: { kind: "name", name: "2" }, day: 2 },
];

for (const { name, to, day } of RESTORED_TIMES) {
  Deno.test(`describeState() shows ${name} if no commit was replayed`, (t) =>
    withForkedArchive(async ({ store }) => {
      const content = present(await readArchiveContent(store), "an archive");
      const plan = present(await planRestore(content, to), "a plan");

      // `atMs` would be the time of the last replayed commit. The LSN is arbitrary.
      const text = describeState({ lsn: 16, atMs: null }, plan);

      assertStringIncludes(text, new Date(backupDay(day)).toISOString());
      await assertWording(t, text);
    }));
}
