// Tests the summary of the backups' health. `assertWording()` compares a text with its snapshot.
//
// Times are in days, and it is now day 1. `sampleBackup(day)` has its day as its ID, and starts near LSN 100 * day.
// `sampleArchive()` is healthy: it has backup 0, had a test restore on day 0, and was archived to and audited (listed
// for missing objects) on day 1. Each node reports whether it can use the backup repository.

import { assertEquals, assertNotEquals } from "@std/assert";
import { present } from "../../../base/errors.ts";
import {
  backupDay,
  sampleArchive,
  sampleBackup,
  sampleBackupJob,
  usableRepositoryReport,
} from "../../../tests/kits/pg/archive/archive_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { type BackupHealth, backupHealthOf } from "./health.ts";
import { type ArchiveState, NO_ARCHIVE, type WalArchive } from "./types.ts";

const assertWording = wordingOf(import.meta.url);

const NOW_MS = backupDay(1) + 1000;
const NODE_IDS = [1, 2];
const USABLE = usableRepositoryReport();

function healthOf(
  archive: WalArchive | null,
  reports: ArchiveState["targets"] = { 1: USABLE, 2: USABLE },
): BackupHealth | null {
  return backupHealthOf({ ...NO_ARCHIVE, archive, targets: reports }, NODE_IDS, NOW_MS, (id) => `node ${id}`);
}

function describeProblems(health: BackupHealth | null): string {
  return present(health, "the health").problems.map(({ code, text }) => `${code}: ${text}`).join("\n");
}

const JUST_MOVED = { movedAtClaim: 3, auditedAtMs: null, beganAtMs: backupDay(1) };
const GAP_AFTER_BACKUP_0 = [{ fromLsn: 48, toLsn: 64, afterMs: 0, why: "lost" }];
const PART_OF_BACKUP_0 = [{ kind: "backup", id: "0", why: "Gone" }] as const;

Deno.test("a cluster without a backup repository has no backup health", () => {
  assertEquals(healthOf(null, {}), null);
});

Deno.test("an archive with a tested backup is restorable without problems", async (t) => {
  const health = healthOf(sampleArchive({ backups: [sampleBackup(0, { isTested: true })] }));

  assertEquals(health?.problems, []);
  await assertWording(t, health);
});

const SUMMARIES: Record<string, WalArchive | null> = {
  "the current backups are untested": sampleArchive(),
  "there is no backup": sampleArchive({ backups: [] }),
  "the last audit is old": sampleArchive({ auditedAtMs: backupDay(-9) }),
  "a moved archive has not been audited": sampleArchive(JUST_MOVED),
  "uploads fail": sampleArchive({ trouble: "The target is empty" }),
  "archiving has not started": null,
};

for (const [situation, archive] of Object.entries(SUMMARIES)) {
  Deno.test(`the summary says if ${situation}`, async (t) => {
    await assertWording(t, healthOf(archive)?.text);
  });
}

const PROBLEMS: Record<string, Partial<WalArchive>> = {
  "uploads fail": { trouble: "Away" },
  "uploads fail, and the only old backup is kept permanently": {
    trouble: "Away",
    backups: [sampleBackup(0, { isKept: true }), sampleBackup(1)],
  },
  "uploads fail, and an old backup can be deleted": {
    trouble: "Full",
    gaps: [{ fromLsn: 300, toLsn: 400, afterMs: 0, why: "" }],
    backups: [sampleBackup(0), sampleBackup(1)],
  },
  "another cluster took over the previous archive": { origin: { id: "z", closedBy: "lost_claim" } },
  "the repository has a newer archive": {
    others: [{ id: "b", origin: "started on host staging1", isNewer: true, kept: [] }],
  },
  "a recovery has closed the archive": { closedBy: "recovery" },
  "archiving lags by half a day": { position: { timeline: 2, folder: "", lsn: 99, atMs: backupDay(0.5) } },
  "WAL after the newest backup is missing": { gaps: GAP_AFTER_BACKUP_0 },
  "the only backup is on an abandoned timeline": { backups: [sampleBackup(0, { isAbandoned: true })] },
  "the newest backup is three days old": { backups: [sampleBackup(-2)] },
  "a test restore could not run": { jobs: [sampleBackupJob("test", NOW_MS)] },
  "a test restore has failed": { jobs: [{ ...sampleBackupJob("test", NOW_MS), hasFailedRestore: true }] },
  "the only backup is incomplete": { missing: PART_OF_BACKUP_0 },
  "the newest backup's parent is incomplete": {
    missing: PART_OF_BACKUP_0,
    backups: [sampleBackup(0), sampleBackup(1, { parent: "0" })],
  },
  "an older backup is incomplete": { missing: PART_OF_BACKUP_0, backups: [sampleBackup(0), sampleBackup(1)] },
  "WAL is damaged": { damaged: [{ kind: "wal", fromLsn: 50, toLsn: 60, why: "Rot" }] },
  "the second copy of an object is damaged": { damaged: [{ kind: "copy", why: "Rot" }] },
  "a moved archive has not been audited": JUST_MOVED,
  "the last audit is a day old": { auditedAtMs: backupDay(0) },
  "the newest backup has a corrupt page": { backups: [sampleBackup(0, { member: 2, badPage: "Block 7" })] },
  "no backup was tested in two weeks": { tested: null, beganAtMs: backupDay(-14) },
};

for (const [situation, archive] of Object.entries(PROBLEMS)) {
  Deno.test(`it is a problem if ${situation}`, async (t) => {
    const problems = describeProblems(healthOf(sampleArchive(archive)));

    assertNotEquals(problems, "");
    await assertWording(t, problems);
  });
}

const HARMLESS: Record<string, Partial<WalArchive>> = {
  "the repository has an older archive": { others: [{ id: "0", origin: "", isNewer: false, kept: [] }] },
  "a recovery closed the previous archive": { origin: { id: "z", closedBy: "recovery" } },
  "WAL before the oldest backup is missing": { gaps: GAP_AFTER_BACKUP_0, backups: [sampleBackup(1)] },
  "a deleted backup was incomplete": { missing: PART_OF_BACKUP_0, backups: [sampleBackup(1)] },
  "a moved archive has been audited": { ...JUST_MOVED, auditedAtMs: backupDay(1), beganAtMs: backupDay(0) },
  "only an older backup has a corrupt page": { backups: [sampleBackup(0, { badPage: "Block 7" }), sampleBackup(1)] },
  "a new archive has not been tested yet": { tested: null },
};

for (const [situation, archive] of Object.entries(HARMLESS)) {
  Deno.test(`it is no problem if ${situation}`, () => {
    assertEquals(healthOf(sampleArchive(archive))?.problems, []);
  });
}

const REPORTS_BEFORE_ARCHIVING: Record<string, ArchiveState["targets"]> = {
  "names a node that reports no repository": { 1: USABLE },
  "says that the nodes use different repositories": { 1: USABLE, 2: usableRepositoryReport("other") },
  "names a node that cannot use the repository": { 1: USABLE, 2: { ...USABLE, kind: "unusable", why: "Away" } },
  "ignores the repository of a removed node": { 1: USABLE, 2: USABLE, 3: usableRepositoryReport("has left") },
};

for (const [behavior, reports] of Object.entries(REPORTS_BEFORE_ARCHIVING)) {
  Deno.test(`before archiving has started, the problem ${behavior}`, async (t) => {
    await assertWording(t, describeProblems(healthOf(null, reports)));
  });
}

Deno.test("a problem's code and title do not depend on the repository's error message", async (t) => {
  const problem = healthOf(sampleArchive({ trouble: "node 2: away" }))?.problems[0];

  assertEquals(problem?.code, "backup_upload");
  await assertWording(t, problem?.title);
});
