// Tests restore planning and the audit on an archive from which objects are lost or damaged. The archive has a full
// backup (1), an incremental one (2), and six WAL objects on the timelines 2 and 3.
import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { messageOf, pathExists, present } from "../../base/mod.ts";
import {
  auditArchive,
  createArchiveMetadata,
  createFolderEntries,
  currentBackups,
  headOfHistory,
  historyUpTo,
  type ObjectStore,
  openArchivedWal,
  planRandomRestore,
  planRestore,
  readArchiveContent,
  removeBackupObjects,
  type RestoreTarget,
  type WalArchive,
  walFolderName,
} from "../../pg/backup/archive/mod.ts";
import {
  addSampleBackup,
  addSampleWal,
  backupDay,
  sampleArchive,
  sampleBackup,
  sampleBackupJob,
  type SampleWal,
  sampleWalKey,
} from "../../tests/kits/pg/archive/archive_kit.ts";
import { openAsWriter } from "../../tests/kits/server/backup/writer_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { REPOSITORY } from "../../tests/wording/patterns/repository.ts";
import { RESTORE_PLAN } from "../../tests/wording/patterns/restore_plan.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { generateBackupKey } from "./key_files.ts";
import { listArchives, readOtherArchives } from "./repository/archives.ts";
import { writeEndNotice } from "./repository/marker.ts";
import { accessRepository, type BackupRepository, createRepositoryMarker } from "./repository/repository.ts";
import { findRestorePlan } from "./restore/find_plan.ts";
import { describeState } from "./restore/summary.ts";

const ARCHIVE_MOVED = /stopped writing to this archive .* in s3:..new.*--allow-short/;
const CLUSTER_ARCHIVED_MORE = /has archived WAL up to 0.305A/;
const NEEDS_ARCHIVE_FLAG = /requires --archive/;
const NEW_TIMELINE_WAL_MISSING = /is missing WAL from 0.3000 to 0.3032.*--allow-short/;
const OFFERS_ARCHIVES = /Choose one with --archive:[^]*archive b: 2027-01-15/;

const assertWording = wordingOf(import.meta.url);

const SEGMENT = 4096;
const KEYS = [generateBackupKey()];
const LATEST = { kind: "latest" } as const;
/** Timeline 2 continued until day 7, but the failover on day 8 forked timeline 3 off shortly after day 3. */
const HISTORY = [
  { timeline: 1, beginLsn: 0 },
  { timeline: 2, beginLsn: 8, beganAtMs: backupDay(0) },
  { timeline: 3, beginLsn: 2 * SEGMENT + 100, beganAtMs: backupDay(8) },
];
const WAL: readonly SampleWal[] = [
  { timeline: 2, startLsn: 0, endLsn: SEGMENT, atMs: backupDay(2.5) },
  { timeline: 2, startLsn: SEGMENT, endLsn: 2 * SEGMENT, atMs: backupDay(3) },
  { timeline: 2, startLsn: 2 * SEGMENT, endLsn: 2 * SEGMENT + 900, atMs: backupDay(7) },
  { timeline: 3, startLsn: 2 * SEGMENT, endLsn: 3 * SEGMENT, atMs: backupDay(9) },
  { timeline: 3, startLsn: 3 * SEGMENT, endLsn: 3 * SEGMENT + 50, atMs: backupDay(10) },
  { timeline: 3, startLsn: 3 * SEGMENT + 50, endLsn: 3 * SEGMENT + 90, atMs: backupDay(11) },
];
const ARCHIVE = sampleArchive({
  history: HISTORY,
  position: { timeline: 3, folder: walFolderName(2, 3, 0), lsn: 3 * SEGMENT + 90, atMs: backupDay(11) },
  backups: [sampleBackup(1), sampleBackup(2, { parent: "1", extras: ["base/2/kv"] })],
});

interface ArchiveFixture {
  readonly root: string;
  readonly target: BackupRepository;
  readonly store: ObjectStore;
  /** Plans a restore. Returns "BACKUP on TIMELINE to END_LSN", or the message of the error. */
  find(to: RestoreTarget, options?: object): Promise<string>;
}

async function withArchive(run: (fixture: ArchiveFixture) => Promise<void>): Promise<void> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-losses-" });
  try {
    using access = await accessRepository(root, {} as NodeConfig["backup"], new AbortController().signal);
    await createRepositoryMarker(access, "shop");
    const target = await openAsWriter(root, KEYS);
    const store = target.archive("a");
    for (const timeline of [2, 3]) {
      await createArchiveMetadata(store, { ...ARCHIVE, history: historyUpTo(HISTORY, timeline) });
    }
    for (const backup of ARCHIVE.backups) await addSampleBackup(store, ARCHIVE, backup);
    for (const wal of WAL) await addSampleWal(store, wal);

    const find: ArchiveFixture["find"] = (to, options) =>
      findRestorePlan(access, KEYS, { to, archive: null, from: null, oldKeys: false, unverified: false, ...options })
        .then(
          ({ plan }) => `${plan.backup.id} on ${headOfHistory(plan.wal.history).timeline} to ${plan.stretch.endLsn}`,
          messageOf,
        );
    await run({ root, target, store, find });
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

/** The result of `find()` if nothing is lost: backup 2, and timeline 3 to the end of its WAL. */
const COMPLETE_RESTORE = /^2 on 3 to 12378$/;

const walFile = (index: number): string => `a/${sampleWalKey(present(WAL[index], "an object"))}`;
const FIRST_WAL_FILE = walFile(0);
const SECOND_WAL_FILE = walFile(1);
const SECOND_NEWEST_WAL_FILE = walFile(4);
const NEWEST_WAL_FILE = walFile(5);

/**
 * A lost file, the plan for the latest state without it, and whether an audit can rewrite it from the cluster's state.
 */
const LOSSES: readonly (readonly [file: string, plan: RegExp, isRewritable: boolean])[] = [
  ["archives/a", COMPLETE_RESTORE, true],
  ["archives/a.2", COMPLETE_RESTORE, true],
  ["a/catalog/1", COMPLETE_RESTORE, true],
  ["a/catalog/2", COMPLETE_RESTORE, true],
  ["a/base/1/manifest", COMPLETE_RESTORE, true],
  ["a/base/2/manifest.copy", COMPLETE_RESTORE, true],
  ["a/history/00000003", /WAL of timeline 3 .*history.00000003.*--allow-short to restore only up to 2027-01-10/, true],
  ["a/base/1/00000000", /Cannot restore the latest state[^]*a.base.1.00000000 is missing/, false],
  ["a/base/2/00000000", /^1 on 3 to 12378$/, false],
  // The restore itself warns that the key-value store is missing.
  ["a/base/2/kv", COMPLETE_RESTORE, false],
  [FIRST_WAL_FILE, /Cannot restore the latest state/, false],
  [SECOND_WAL_FILE, /is missing WAL from 0.1000 to 0.2000.*--allow-short/, false],
  [SECOND_NEWEST_WAL_FILE, NEW_TIMELINE_WAL_MISSING, false],
  // Nothing in the repository refers to the newest object. The restore prints its time.
  [NEWEST_WAL_FILE, /^2 on 3 to 12338$/, false],
];

Deno.test("a lost object never silently shortens a restore, and an audit rewrites or reports it", async () => {
  for (const [file, restored, isWrittenAgain] of LOSSES) {
    await withArchive(async ({ root, store, find }) => {
      await Deno.remove(join(root, file));
      assertMatch(await find(LATEST), restored, file);

      // This audit finds no WAL on the nodes' disks.
      const { missing } = await auditArchive(store, ARCHIVE, () => Promise.resolve(null), "full");
      assertEquals(
        [await pathExists(join(root, file)), missing.length],
        [isWrittenAgain, isWrittenAgain ? 0 : 1],
        file,
      );

      // Lost WAL makes the backups unusable, until an audit can upload it again from a node.
      if (missing[0]?.kind !== "wal") return;
      assertEquals(currentBackups({ ...ARCHIVE, missing }), [], file);
      const again = await auditArchive(
        store,
        ARCHIVE,
        (range) => Promise.resolve(new Uint8Array(range.endLsn - range.startLsn)),
        "full",
      );
      assertEquals(again.missing, [], file);
      assertMatch(await find(LATEST), COMPLETE_RESTORE, file);
    });
  }
});

Deno.test("an audit removes the entries of deleted and failed backups, but keeps an unknown backup", () =>
  withArchive(async ({ store }) => {
    // Backup 3 was deleted, backup 4 failed, and backup 5 is complete but unknown to the cluster.
    for (const day of [3, 4, 5]) await addSampleBackup(store, ARCHIVE, sampleBackup(day));
    await store.remove("base/3/00000000");
    const jobs = [{ ...sampleBackupJob("full"), id: "4", state: "failed" as const }];

    await auditArchive(store, { ...ARCHIVE, jobs }, () => Promise.resolve(null), "full");
    const content = await readArchiveContent(store);
    assertEquals([content?.backups.map(({ id }) => id), content?.refused], [["1", "2", "5"], []]);
  }));

Deno.test("a former primary's audit keeps a newer backup, even if a listing is wrongly empty", () =>
  withArchive(async ({ store, find }) => {
    const hiddenOnce = new Set(["base/2"]);
    const list: ObjectStore["list"] = (folder) => hiddenOnce.delete(folder) ? Promise.resolve([]) : store.list(folder);

    await auditArchive(
      { ...store, list },
      { ...ARCHIVE, backups: [sampleBackup(1)] },
      () => Promise.resolve(null),
      "full",
    );

    const { missing } = await auditArchive(store, ARCHIVE, () => Promise.resolve(null), "full");
    assertEquals(missing, []);
    assertMatch(await find(LATEST), COMPLETE_RESTORE);
  }));

Deno.test("WAL of an abandoned timeline is used up to the fork, even if only its successor archived a history", () =>
  withArchive(async ({ store }) => {
    const forkLsn = 3 * SEGMENT + 200;
    const abandoned = [...HISTORY, { timeline: 4, beginLsn: forkLsn }, { timeline: 5, beginLsn: 4 * SEGMENT + 8 }];
    await createArchiveMetadata(store, { ...ARCHIVE, history: abandoned });
    const object = { timeline: 4, startLsn: 3 * SEGMENT, endLsn: 4 * SEGMENT, atMs: 0 } as const;
    await addSampleWal(store, object);

    const wal = await openArchivedWal(store, [...HISTORY, { timeline: 6, beginLsn: 4 * SEGMENT + 50 }], SEGMENT);
    assertEquals(wal.stretches.map(({ endLsn }) => endLsn), [forkLsn]);
  }));

Deno.test("find_defects reports any damaged object, and whether it is only a redundant copy", async () => {
  for (const [file, , isRewritable] of LOSSES) {
    await withArchive(async ({ root, target }) => {
      await Deno.writeTextFile(join(root, file), "rot");

      const [defect, ...rest] = await target.archive("a").run("find_defects", {
        currentArchive: () => Promise.resolve(ARCHIVE),
      });
      assert(defect?.why.includes(file) && rest.length === 0, file);
      assertEquals(defect?.kind === "copy", isRewritable && !file.includes("history"), file);
    });
  }
});

Deno.test("a restore works without the repository's marker, and stops at missing WAL only with --allow-short", () =>
  withArchive(async ({ root, find }) => {
    await Deno.remove(join(root, "pgraft-target.json"));
    assertMatch(await find(LATEST), COMPLETE_RESTORE);

    await Deno.remove(join(root, NEWEST_WAL_FILE));
    assertMatch(await find(LATEST, { known: { archive: "a", ...ARCHIVE.position } }), CLUSTER_ARCHIVED_MORE);

    await Deno.remove(join(root, SECOND_WAL_FILE));
    assertEquals(await find(LATEST, { allowShort: true }), "2 on 3 to 4096");
  }));

Deno.test("restoring the latest state is refused if a backup or a notice shows that more WAL exists", async () => {
  // A backup ends after the last WAL that is left.
  await withArchive(async ({ root, store, find }) => {
    const lsn = 3 * SEGMENT;
    await addSampleBackup(store, ARCHIVE, sampleBackup(10, { timeline: 3, startLsn: lsn, endLsn: lsn + 60 }));
    for (const file of [SECOND_NEWEST_WAL_FILE, NEWEST_WAL_FILE]) await Deno.remove(join(root, file));
    assertMatch(await find(LATEST), /although backup 10 shows that WAL was archived.*--allow-short/);
  });

  // A notice says that the cluster has moved to another repository.
  await withArchive(async ({ root, find }) => {
    using access = await accessRepository(root, {} as NodeConfig["backup"], new AbortController().signal);
    await writeEndNotice(access, { archive: "a", next: "s3://new", movedAtClaim: null });
    assertMatch(await find(LATEST), ARCHIVE_MOVED);
    assertMatch(await find(LATEST, { allowShort: true }), COMPLETE_RESTORE);
  });
});

Deno.test("the notice of a repository move is ignored if WAL was archived after the move", () =>
  withArchive(async ({ root, store, find }) => {
    using access = await accessRepository(root, {} as NodeConfig["backup"], new AbortController().signal);
    await writeEndNotice(access, { archive: "a", next: "s3://new", movedAtClaim: 3 });
    assertMatch(await find(LATEST), ARCHIVE_MOVED);

    await createFolderEntries(store, walFolderName(3, 3, ARCHIVE.position.lsn));
    assertMatch(await find(LATEST), COMPLETE_RESTORE);

    await writeEndNotice(access, { archive: "a", next: "s3://new", movedAtClaim: 4 });
    assertMatch(await find(LATEST), ARCHIVE_MOVED);
  }));

Deno.test("a restore plan skips a backup that is known to be damaged, and needs the key of the newest WAL", () =>
  withArchive(async ({ root, find }) => {
    assertMatch(await find(LATEST, { known: { archive: "a", lsn: 0, atMs: 0, damaged: ["2"] } }), /^1 on 3/);

    const rotated = (await openAsWriter(root, [...KEYS, generateBackupKey()])).archive("a");
    const newest = { timeline: 3, startLsn: 12378, endLsn: 12379, atMs: backupDay(12) } as const;
    await addSampleWal(rotated, newest);
    assertMatch(await find(LATEST), REPOSITORY.unknownKey);
  }));

Deno.test("a point-in-time restore follows the timeline that was current at that time", () =>
  withArchive(async ({ find }) => {
    const at = (day: number): RestoreTarget => ({ kind: "time", atMs: backupDay(day) });
    // The failover to timeline 3 was on day 8.
    assertEquals(await find(at(6)), "2 on 2 to 9092");
    assertEquals(await find(at(7.5)), "2 on 2 to 9092");
    assertMatch(await find(at(8)), COMPLETE_RESTORE);
    assertEquals(await find(LATEST, { timeline: 2 }), "2 on 2 to 9092");

    // Day 12 is after the newest WAL, so it is restorable only if the cluster knows that nothing was written since.
    assertMatch(await find(at(12)), /Available recovery windows:\n.*\n.*the abandoned timeline 2 up to 2027-01-10/);
    const known = { archive: "a", lsn: ARCHIVE.position.lsn, atMs: backupDay(13) };
    assertMatch(await find(at(12), { known }), COMPLETE_RESTORE);
  }));

Deno.test("a timeline without any WAL is not chosen for the latest state", () =>
  withArchive(async ({ root, store, find }) => {
    await createArchiveMetadata(store, {
      ...ARCHIVE,
      history: [...HISTORY, { timeline: 4, beginLsn: 3 * SEGMENT + 8 }],
    });
    assertMatch(await find(LATEST), COMPLETE_RESTORE);
    assertEquals(await find(LATEST, { timeline: 4 }), "2 on 4 to 12296");

    const known = { archive: "a", timeline: 4, lsn: ARCHIVE.position.lsn, atMs: 0 };
    assertMatch(await find(LATEST, { known }), CLUSTER_ARCHIVED_MORE);

    await Deno.remove(join(root, SECOND_NEWEST_WAL_FILE));
    assertMatch(await find(LATEST), NEW_TIMELINE_WAL_MISSING);
  }));

Deno.test("readUpToDamage() returns the end of the WAL before a damaged object", () =>
  withArchive(async ({ root, store }) => {
    await Deno.writeTextFile(join(root, NEWEST_WAL_FILE), "rot");

    const wal = await openArchivedWal(store, HISTORY, SEGMENT);
    const { endLsn, atMs, damage } = await wal.readUpToDamage(3, ARCHIVE.position.lsn);

    assertEquals([endLsn, atMs], [3 * SEGMENT + 50, backupDay(10)]);
    assertMatch(messageOf(damage), /is corrupted or forged/);
  }));

Deno.test("planRandomRestore() picks a time after an incremental backup of the oldest intact chain", () =>
  withArchive(async ({ store }) => {
    const archive = { ...ARCHIVE, backups: [...ARCHIVE.backups, sampleBackup(3)] };
    await addSampleBackup(store, archive, sampleBackup(3));
    const content = present(await readArchiveContent(store), "an archive");

    const plan = planRandomRestore(content, archive, 0.5);
    assertEquals(plan?.chain.map(({ id }) => id), ["1", "2"]);
    assertEquals(plan?.stop, { kind: "time", atMs: backupDay(2.5) + 60_000 });

    const missing = [{ kind: "backup", id: "1", why: "" }] as const;
    assertEquals(planRandomRestore(content, { ...archive, missing }, 0.5)?.backup.id, "3");
  }));

Deno.test("several archives require --archive, even if one has no backup", () =>
  withArchive(async ({ root, target, find }) => {
    const backup = sampleBackup(12, { timeline: 3 });
    const history = [{ timeline: 3, beginLsn: 0 }];
    const rehearsal = sampleArchive({ id: "b", bootstrappedAtMs: backupDay(11), history, backups: [backup] });
    const store = target.archive("b");
    await createArchiveMetadata(store, rehearsal);
    assertMatch(
      await find(LATEST),
      /--archive:\n {2}archive a: 2027-01-04\S+ to 2027-01-14[^]*archive b: no completed backup/,
    );
    assertMatch(await find(LATEST, { archive: "a" }), COMPLETE_RESTORE);

    await addSampleBackup(store, rehearsal, backup);
    const wal = { timeline: 3, startLsn: 0, endLsn: SEGMENT, atMs: backupDay(14) } as const;
    await addSampleWal(store, wal);
    assertMatch(await find(LATEST), OFFERS_ARCHIVES);
    assertMatch(await find({ kind: "time", atMs: backupDay(10) }), OFFERS_ARCHIVES);
    assertMatch(await find({ kind: "time", atMs: backupDay(13) }), OFFERS_ARCHIVES);

    // Archive a is still offered when it cannot be restored any more.
    await Deno.remove(join(root, FIRST_WAL_FILE));
    assertMatch(await find(LATEST), OFFERS_ARCHIVES);
    for (const id of ["1", "2"]) await removeBackupObjects(target.archive("a"), id);
    assertMatch(await find(LATEST), OFFERS_ARCHIVES);
    assertEquals(await find(LATEST, { archive: "b" }), "12 on 3 to 4096");
  }));

Deno.test("the error that asks for --archive shows the origin of each archive", (t) =>
  withArchive(async ({ target, find }) => {
    const others: Partial<WalArchive>[] = [
      { id: "b", host: "staging1", bootstrappedAtMs: backupDay(11) },
      { id: "c", origin: { id: "a", closedBy: "recovery" } },
      { id: "d", origin: { id: "c", closedBy: "lost_claim" } },
      { id: "e", origin: { id: "d", closedBy: null }, follows: ["d"], systemId: "2" },
      { id: "f", origin: { id: "e", closedBy: null }, systemId: "2" },
      { id: "f1", systemId: "2" },
    ];
    for (const other of others) {
      const archive = sampleArchive({ host: "db1", beganAtMs: backupDay(12), ...other });
      await createArchiveMetadata(target.archive(archive.id), archive);
    }

    const refusal = await find(LATEST);
    assertMatch(refusal, RESTORE_PLAN.restoredOnHost("b", "staging1", "a"));
    await assertWording(t, refusal.split("\n").slice(1).join("\n"));
  }));

Deno.test("another archive is newer if its ID is later or it succeeds ours, unless it is our predecessor", () =>
  withArchive(async ({ target }) => {
    const own = sampleArchive({ id: "c", follows: ["a"], origin: { id: "e", closedBy: null } });
    const others: Partial<WalArchive>[] = [
      { id: "b" },
      { id: "b1", origin: { id: "c", closedBy: "recovery" } },
      { id: "d" },
      { id: "e" },
    ];
    for (const archive of [own, ...others.map(sampleArchive)]) {
      await createArchiveMetadata(target.archive(archive.id), archive);
    }

    const found = await readOtherArchives(target, await listArchives(target), own);
    assertEquals(found.map(({ id, isNewer }) => `${id} ${isNewer}`), ["b false", "b1 true", "d true", "e false"]);
  }));

Deno.test("describeState() shows the restored time even if no commit was replayed", (t) =>
  withArchive(async ({ store }) => {
    const content = present(await readArchiveContent(store), "an archive");
    const cases: [to: RestoreTarget, day: number][] = [
      [LATEST, 11],
      [{ kind: "time", atMs: backupDay(9) }, 9],
      [{ kind: "name", name: "2" }, 2],
    ];

    for (const [to, day] of cases) {
      const text = describeState({ lsn: 16, atMs: null }, present(await planRestore(content, to), "a plan"));
      assertStringIncludes(text, new Date(backupDay(day)).toISOString());
      await assertWording(t, text);
    }
  }));

Deno.test("the latest state is never taken from an archive that an upgrade or a rollback has superseded", () =>
  withArchive(async ({ root, target, find }) => {
    /** Starts an archive that supersedes others. Returns a function that adds its first backup. */
    const begin = async (id: string, follows: string[], day: number): Promise<() => Promise<void>> => {
      const archive = sampleArchive({
        id,
        follows,
        beganAtMs: backupDay(day),
        history: [{ timeline: 1, beginLsn: 0 }],
      });
      const store = target.archive(id);
      await createArchiveMetadata(store, archive);
      return async () => {
        await addSampleBackup(store, archive, sampleBackup(day, { timeline: 1 }));
        const wal = { timeline: 1, startLsn: 0, endLsn: SEGMENT, atMs: backupDay(day + 0.5) } as const;
        await addSampleWal(store, wal);
      };
    };

    const before = await find(LATEST);
    // An upgrade starts archive b.
    const backUpNew = await begin("b", ["a"], 12);
    assertMatch(await find(LATEST), NEEDS_ARCHIVE_FLAG);
    assertEquals(await find(LATEST, { archive: "a" }), before);

    await backUpNew();
    assertMatch(await find(LATEST), /^12 /);
    assertMatch(await find({ kind: "time", atMs: backupDay(10) }), /^2 /);

    // The superseded archive need not be readable.
    for (const file of ["a/catalog/1", "a/catalog/2", "archives/a.1", "archives/a.2"]) {
      await Deno.writeTextFile(join(root, file), "unreadable");
    }
    for (const to of [LATEST, { kind: "time", atMs: backupDay(12.2) } as const]) assertMatch(await find(to), /^12 /);

    // A rollback starts archive c.
    const backUpOld = await begin("c", ["a", "b"], 13);
    assertMatch(await find(LATEST), NEEDS_ARCHIVE_FLAG);
    await backUpOld();
    assertMatch(await find(LATEST), /^13 /);
    await begin("d", ["a", "b", "c"], 13.2);
    assertMatch(await find(LATEST), /several archives/);
  }));
