import { assertEquals, assertMatch } from "@std/assert";
import {
  backupDay,
  sampleArchive,
  sampleBackup,
  sampleBackupJob,
  usableTarget,
} from "../../../tests/kits/pg/archive/archive_kit.ts";
import { type BackupHealth, backupHealthOf } from "./health.ts";
import { type ArchiveState, NO_ARCHIVE, type WalArchive } from "./types.ts";

function healthOf(
  archive: WalArchive | null,
  targets: ArchiveState["targets"] = { 1: usableTarget(), 2: usableTarget() },
): BackupHealth | null {
  return backupHealthOf({ ...NO_ARCHIVE, archive, targets }, [1, 2], backupDay(1) + 1000, (id) => `node ${id}`);
}

function textsOf(health: BackupHealth | null): string {
  return String(health?.problems.map(({ text }) => text));
}

Deno.test("backupHealthOf() says how far a restore reaches", () => {
  assertEquals(healthOf(sampleArchive())?.text, "Restorable to 1 s ago, tested 24 h ago but not with these backups");
  const backups = sampleArchive().backups.map((one) => ({ ...one, isTested: true }));
  assertEquals(healthOf(sampleArchive({ backups })), {
    text: "Restorable to 1 s ago, tested 24 h ago",
    claim: "Restorable to 1 s ago",
    problems: [],
  });
  assertEquals(healthOf(sampleArchive({ backups: [] }))?.text, "The present can't be restored");
  assertMatch(String(healthOf(sampleArchive({ auditedAtMs: backupDay(-9) }))?.text), /^Not known to be restorable/);
  assertEquals(healthOf(null)?.text, "Nothing is archived");
  assertEquals(healthOf(null, {}), null);
});

Deno.test("backupHealthOf() names each problem of the archive", () => {
  const gaps = [{ fromLsn: 48, toLsn: 64, afterMs: 0, why: "lost" }];
  const lostPart = { kind: "backup", id: "0", why: "Gone" } as const;
  const cases: [Partial<WalArchive>, RegExp][] = [
    [{ trouble: "Away", backups: [sampleBackup(0, { isKept: true }), sampleBackup(1)] }, /enlarge it/],
    [{ trouble: "Away" }, /^WAL is not archived. Away. If the repository is full, enlarge it/],
    [{
      trouble: "Full",
      gaps: [{ fromLsn: 300, toLsn: 400, afterMs: 0, why: "" }],
      backups: [sampleBackup(0), sampleBackup(1)],
    }, /If the repository is full, .* backup delete 0/],
    [{ origin: { id: "z", closedBy: "lost_claim" } }, /^This cluster lost its claim on archive z/],
    [{ origin: { id: "z", closedBy: "recovery" } }, /^$/],
    [{ closedBy: "recovery" }, /has not begun to archive/],
    [{ position: { timeline: 2, folder: "", lsn: 99, atMs: backupDay(0.5) } }, /ends 12 h/],
    [{ gaps }, /gap from 0.30 to 0.40: lost/],
    [{ gaps, backups: [sampleBackup(1)] }, /^$/],
    [{ backups: [sampleBackup(0, { isAbandoned: true })] }, /no base backup/],
    [{ backups: [sampleBackup(-2)] }, /last backup ended 3 days ago/],
    [{ jobs: [sampleBackupJob("test", 1)] }, /says nothing about the backups: No room/],
    [{ jobs: [{ ...sampleBackupJob("test", 1), hasFailedRestore: true }] }, /^A test restore has failed/],
    [{ missing: [lostPart] }, /^The present can't be restored until the next backup. Gone/],
    [{ missing: [lostPart], backups: [sampleBackup(0), sampleBackup(1, { parent: "0" })] }, /^The present can't/],
    [{ missing: [lostPart], backups: [sampleBackup(0), sampleBackup(1)] }, /^Some of the past.* since backup 1 can/],
    [{ missing: [lostPart], backups: [sampleBackup(1)] }, /^$/],
    [{ damaged: [{ kind: "wal", fromLsn: 50, toLsn: 60, why: "Rot" }] }, /^The present can't.*Rot/],
    [{ damaged: [{ kind: "copy", why: "Rot" }] }, /^No restore needs it yet. Rot/],
    [{ auditedAtMs: backupDay(0) }, /can't be listed/],
    [{ backups: [sampleBackup(0, { member: 2, badPage: "Block 7" })] }, /^node 2: Block 7.*Check the disk/],
    [{ backups: [sampleBackup(0, { badPage: "Block 7" }), sampleBackup(1)] }, /^$/],
    [{ tested: null }, /^$/],
    [{ tested: null, beganAtMs: backupDay(-14) }, /overdue/],
  ];
  for (const [archive, want] of cases) {
    assertMatch(textsOf(healthOf(sampleArchive(archive))), want);
  }
});

Deno.test("backupHealthOf() says why no archive begins", () => {
  const own = usableTarget();
  const cases: [ArchiveState["targets"], RegExp][] = [
    [{}, /node 2 has reported no/],
    [{ 2: usableTarget("other") }, /different backup targets/],
    [{ 2: { ...own, kind: "unusable", why: "Away" } }, /^node 2: Away$/],
    [{ 2: own, 3: usableTarget("has left") }, /has not begun/],
  ];
  for (const [others, want] of cases) {
    assertMatch(textsOf(healthOf(null, { 1: own, ...others })), want);
  }
});

Deno.test("a problem has a code and a title that do not depend on the target's words", () => {
  const [{ code, title } = {}] = healthOf(sampleArchive({ trouble: "node 2: away" }))?.problems ?? [];
  assertEquals([code, title], ["backup_upload", "WAL is not archived"]);
});

Deno.test("backupHealthOf() does not call an archive restorable whose target can't be written", () => {
  assertEquals(
    healthOf(sampleArchive({ trouble: "The target is empty" }))?.text,
    "Not known to be restorable: archiving fails, and the archive ends 1 s ago",
  );
});
