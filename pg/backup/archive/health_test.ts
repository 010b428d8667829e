// Tests the summary of the backups' health. `assertWording()` compares a text with its snapshot.
//
// Times are in days, and it is now day 1. `sampleBackup(day)` has its day as its ID, and starts near LSN 100 * day.
// `sampleArchive()` is healthy: it has backup 0, had a test restore on day 0, and was archived to and audited (listed
// for missing objects) on day 1. Each node reports whether it can use the backup repository.

import { assertEquals, assertStringIncludes } from "@std/assert";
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

/** One second after the last upload of WAL. */
const NOW_MS = backupDay(1) + 1000;
const NODE_IDS = [1, 2];
const USABLE = usableRepositoryReport();

/** The health of a cluster whose nodes, by default, can both use the repository. */
function healthOf(
  archive: WalArchive | null,
  reports: ArchiveState["targets"] = { 1: USABLE, 2: USABLE },
): BackupHealth | null {
  return backupHealthOf({ ...NO_ARCHIVE, archive, targets: reports }, NODE_IDS, NOW_MS, (id) => `node ${id}`);
}

function describeProblems(health: BackupHealth | null): string {
  return present(health, "the health").problems.map(({ code, text }) => `${code}: ${text}`).join("\n");
}

/** The archive has moved to another repository. The number is arbitrary. */
const JUST_MOVED = { movedAtClaim: 3, auditedAtMs: null, beganAtMs: backupDay(1) };
/** Backup 0 ends at LSN 20, and backup 1 starts at LSN 110. */
const GAP_AFTER_BACKUP_0 = [{ fromLsn: 48, toLsn: 64, afterMs: 0, why: "lost" }];
const PART_OF_BACKUP_0 = [{ kind: "backup", id: "0", why: "Gone" }] as const;

Deno.test("a cluster without a backup repository has no backup health", () => {
  assertEquals(healthOf(null, {}), null);
});

Deno.test("an archive with a tested backup is restorable without problems", async (t) => {
  const health = healthOf(sampleArchive({ backups: [sampleBackup(0, { isTested: true })] }));

  assertEquals(health?.text, "Restorable to 1 s ago, tested 24 h ago");
  assertEquals(health?.problems, []);
  await assertWording(t, health);
});

const SUMMARIES = [
  { situation: "the current backups are untested", archive: sampleArchive(), says: "but not with the current backups" },
  { situation: "there is no backup", archive: sampleArchive({ backups: [] }), says: "cannot be restored" },
  {
    situation: "the last audit is old",
    archive: sampleArchive({ auditedAtMs: backupDay(-9) }),
    says: "last checked 10 days ago",
  },
  {
    situation: "a moved archive has not been audited",
    archive: sampleArchive(JUST_MOVED),
    says: "has not been checked since it was moved",
  },
  {
    situation: "uploads fail",
    archive: sampleArchive({ trouble: "The target is empty" }),
    says: "WAL archiving is failing",
  },
  { situation: "archiving has not started", archive: null, says: "WAL archiving has not started" },
];

for (const { situation, archive, says } of SUMMARIES) {
  Deno.test(`the summary says if ${situation}`, async (t) => {
    const { text } = present(healthOf(archive), "the health");

    assertStringIncludes(text, says);
    await assertWording(t, text);
  });
}

/** `archive` is how the archive differs from the sample. `trouble` is the error of the last upload. */
const PROBLEMS: { situation: string; archive: Partial<WalArchive>; says: string }[] = [
  { situation: "uploads fail", archive: { trouble: "Away" }, says: "WAL archiving is failing. Away" },
  {
    situation: "uploads fail, and the only old backup is kept permanently",
    archive: {
      trouble: "Away",
      backups: [sampleBackup(0, { isKept: true }), sampleBackup(1)],
    },
    says: "add space or delete old archives",
  },
  {
    situation: "uploads fail, and an old backup can be deleted",
    archive: {
      trouble: "Full",
      gaps: [{ fromLsn: 300, toLsn: 400, afterMs: 0, why: "" }],
      backups: [sampleBackup(0), sampleBackup(1)],
    },
    says: "run pgraft ctl backup delete 0",
  },
  {
    situation: "another cluster took over the previous archive",
    archive: { origin: { id: "z", closedBy: "lost_claim" } },
    says: "lost ownership of archive z",
  },
  {
    situation: "the repository has a newer archive",
    archive: {
      others: [{ id: "b", origin: "started on host staging1", isNewer: true, kept: [] }],
    },
    says: "contains the newer archive b",
  },
  {
    situation: "a recovery has closed the archive",
    archive: { closedBy: "recovery" },
    says: "New commits cannot be restored yet",
  },
  {
    situation: "archiving lags by half a day",
    archive: { position: { timeline: 2, folder: "", lsn: 99, atMs: backupDay(0.5) } },
    says: "the newest archived WAL is from 12 h ago",
  },
  {
    situation: "WAL after the newest backup is missing",
    archive: { gaps: GAP_AFTER_BACKUP_0 },
    says: "The archive is missing WAL",
  },
  {
    situation: "the only backup is on an abandoned timeline",
    archive: { backups: [sampleBackup(0, { isAbandoned: true })] },
    says: "Waiting for the first base backup",
  },
  {
    situation: "the newest backup is three days old",
    archive: { backups: [sampleBackup(-2)] },
    says: "completed 3 days ago",
  },
  {
    situation: "a test restore could not run",
    archive: { jobs: [sampleBackupJob("test", NOW_MS)] },
    says: "did not finish and is inconclusive",
  },
  {
    situation: "a test restore has failed",
    archive: { jobs: [{ ...sampleBackupJob("test", NOW_MS), hasFailedRestore: true }] },
    says: "A test restore has failed",
  },
  {
    situation: "the only backup is incomplete",
    archive: { missing: PART_OF_BACKUP_0 },
    says: "The latest state cannot be restored",
  },
  {
    situation: "the newest backup's parent is incomplete",
    archive: {
      missing: PART_OF_BACKUP_0,
      backups: [sampleBackup(0), sampleBackup(1, { parent: "0" })],
    },
    says: "The latest state cannot be restored",
  },
  {
    situation: "an older backup is incomplete",
    archive: { missing: PART_OF_BACKUP_0, backups: [sampleBackup(0), sampleBackup(1)] },
    says: "Recovery from backup 1 onward is not affected",
  },
  {
    situation: "WAL is damaged",
    archive: { damaged: [{ kind: "wal", fromLsn: 50, toLsn: 60, why: "Rot" }] },
    says: "The latest state cannot be restored",
  },
  {
    situation: "the second copy of an object is damaged",
    archive: { damaged: [{ kind: "copy", why: "Rot" }] },
    says: "Restores are not affected yet",
  },
  {
    situation: "a moved archive has not been audited",
    archive: JUST_MOVED,
    says: "is being checked for missing objects",
  },
  {
    situation: "the last audit is a day old",
    archive: { auditedAtMs: backupDay(0) },
    says: "missing objects would not be detected",
  },
  {
    situation: "the newest backup has a corrupt page",
    archive: { backups: [sampleBackup(0, { member: 2, badPage: "Block 7" })] },
    says: "node 2: Block 7",
  },
  {
    situation: "no backup was tested in two weeks",
    archive: { tested: null, beganAtMs: backupDay(-14) },
    says: "A test restore is overdue",
  },
];

for (const { situation, archive, says } of PROBLEMS) {
  Deno.test(`it is a problem if ${situation}`, async (t) => {
    const problems = describeProblems(healthOf(sampleArchive(archive)));

    assertStringIncludes(problems, says);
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

/** The members are nodes 1 and 2. The argument of `usableRepositoryReport()` is the ID of another repository. */
const REPORTS_BEFORE_ARCHIVING: { behavior: string; reports: ArchiveState["targets"]; says: string }[] = [
  {
    behavior: "names a node that reports no repository",
    reports: { 1: USABLE },
    says: "node 2 has not reported a backup repository",
  },
  {
    behavior: "says that the nodes use different repositories",
    reports: { 1: USABLE, 2: usableRepositoryReport("other") },
    says: "different backup repositories",
  },
  {
    behavior: "names a node that cannot use the repository",
    reports: { 1: USABLE, 2: { ...USABLE, kind: "unusable", why: "Away" } },
    says: "node 2: Away",
  },
  {
    behavior: "ignores the repository of a removed node",
    reports: { 1: USABLE, 2: USABLE, 3: usableRepositoryReport("has left") },
    says: "New commits cannot be restored yet",
  },
];

for (const { behavior, reports, says } of REPORTS_BEFORE_ARCHIVING) {
  Deno.test(`before archiving has started, the problem ${behavior}`, async (t) => {
    const problems = describeProblems(healthOf(null, reports));

    assertStringIncludes(problems, says);
    await assertWording(t, problems);
  });
}

Deno.test("a problem's code and title do not depend on the repository's error message", async (t) => {
  const problem = healthOf(sampleArchive({ trouble: "node 2: away" }))?.problems[0];

  assertEquals(problem?.code, "backup_upload");
  assertEquals(problem?.title, "WAL archiving is failing");
  await assertWording(t, problem?.title);
});
