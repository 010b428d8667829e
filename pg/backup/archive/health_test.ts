// Tests the summary of the backups' health. `assertWording()` compares its texts with snapshots.

import { assertEquals } from "@std/assert";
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

function healthOf(
  archive: WalArchive | null,
  targets: ArchiveState["targets"] = { 1: usableRepositoryReport(), 2: usableRepositoryReport() },
): BackupHealth | null {
  return backupHealthOf({ ...NO_ARCHIVE, archive, targets }, [1, 2], backupDay(1) + 1000, (id) => `node ${id}`);
}

function textsOf(health: BackupHealth | null): string {
  return present(health, "the health").problems.map(({ code, text }) => `${code}: ${text}`).join("\n");
}

Deno.test("backupHealthOf() describes how far a restore can reach", async (t) => {
  const backups = sampleArchive().backups.map((backup) => ({ ...backup, isTested: true }));
  const tested = healthOf(sampleArchive({ backups }));

  assertEquals(tested?.problems, []);
  await assertWording(t, {
    tested,
    untested: healthOf(sampleArchive())?.text,
    noBackup: healthOf(sampleArchive({ backups: [] }))?.text,
    oldAudit: healthOf(sampleArchive({ auditedAtMs: backupDay(-9) }))?.text,
    moved: healthOf(sampleArchive({ movedAtClaim: 3, auditedAtMs: null, beganAtMs: backupDay(1) }))?.text,
    noArchive: healthOf(null)?.text,
  });
  assertEquals(healthOf(null, {}), null);
});

Deno.test("backupHealthOf() names each problem of the archive", async (t) => {
  const gaps = [{ fromLsn: 48, toLsn: 64, afterMs: 0, why: "lost" }];
  const lostPart = { kind: "backup", id: "0", why: "Gone" } as const;
  const cases: [name: string, archive: Partial<WalArchive>, hasProblem: boolean][] = [
    ["upload fails, old backup is kept", {
      trouble: "Away",
      backups: [sampleBackup(0, { isKept: true }), sampleBackup(1)],
    }, true],
    ["upload fails", { trouble: "Away" }, true],
    ["upload fails, a backup can be deleted", {
      trouble: "Full",
      gaps: [{ fromLsn: 300, toLsn: 400, afterMs: 0, why: "" }],
      backups: [sampleBackup(0), sampleBackup(1)],
    }, true],
    ["claim lost", { origin: { id: "z", closedBy: "lost_claim" } }, true],
    ["a newer archive", { others: [{ id: "b", origin: "started on host staging1", isNewer: true, kept: [] }] }, true],
    ["an older archive", { others: [{ id: "0", origin: "", isNewer: false, kept: [] }] }, false],
    ["follows a recovery", { origin: { id: "z", closedBy: "recovery" } }, false],
    ["closed by a recovery", { closedBy: "recovery" }, true],
    ["archive is behind", { position: { timeline: 2, folder: "", lsn: 99, atMs: backupDay(0.5) } }, true],
    ["missing WAL", { gaps }, true],
    ["missing WAL before the backup", { gaps, backups: [sampleBackup(1)] }, false],
    ["abandoned backup", { backups: [sampleBackup(0, { isAbandoned: true })] }, true],
    ["old backup", { backups: [sampleBackup(-2)] }, true],
    ["test could not run", { jobs: [sampleBackupJob("test", 1)] }, true],
    ["test restore failed", { jobs: [{ ...sampleBackupJob("test", 1), hasFailedRestore: true }] }, true],
    ["only backup is incomplete", { missing: [lostPart] }, true],
    ["parent backup is incomplete", {
      missing: [lostPart],
      backups: [sampleBackup(0), sampleBackup(1, { parent: "0" })],
    }, true],
    ["older backup is incomplete", { missing: [lostPart], backups: [sampleBackup(0), sampleBackup(1)] }, true],
    ["deleted backup was incomplete", { missing: [lostPart], backups: [sampleBackup(1)] }, false],
    ["damaged WAL", { damaged: [{ kind: "wal", fromLsn: 50, toLsn: 60, why: "Rot" }] }, true],
    ["damaged duplicate", { damaged: [{ kind: "copy", why: "Rot" }] }, true],
    ["moved", { movedAtClaim: 3, auditedAtMs: null, beganAtMs: backupDay(1) }, true],
    ["moved and audited", { movedAtClaim: 3 }, false],
    ["old audit", { auditedAtMs: backupDay(0) }, true],
    ["bad page", { backups: [sampleBackup(0, { member: 2, badPage: "Block 7" })] }, true],
    ["bad page in an older backup", { backups: [sampleBackup(0, { badPage: "Block 7" }), sampleBackup(1)] }, false],
    ["new and untested", { tested: null }, false],
    ["old and untested", { tested: null, beganAtMs: backupDay(-14) }, true],
  ];
  const messages: Record<string, string> = {};

  for (const [name, archive, hasProblem] of cases) {
    messages[name] = textsOf(healthOf(sampleArchive(archive)));
    assertEquals(messages[name] !== "", hasProblem, name);
  }

  await assertWording(t, messages);
});

Deno.test("backupHealthOf() says why no archive begins", async (t) => {
  const own = usableRepositoryReport();
  const cases: [string, ArchiveState["targets"]][] = [
    ["no report", {}],
    ["different repositories", { 2: usableRepositoryReport("other") }],
    ["unusable repository", { 2: { ...own, kind: "unusable", why: "Away" } }],
    ["only a removed node differs", { 2: own, 3: usableRepositoryReport("has left") }],
  ];
  const messages: Record<string, string> = {};

  for (const [name, others] of cases) messages[name] = textsOf(healthOf(null, { 1: own, ...others }));

  await assertWording(t, messages);
});

Deno.test("a problem's code and title do not depend on the repository's error message", async (t) => {
  const [{ code, title } = {}] = healthOf(sampleArchive({ trouble: "node 2: away" }))?.problems ?? [];
  assertEquals(code, "backup_upload");
  await assertWording(t, title);
});

Deno.test("backupHealthOf() does not call an archive restorable if its repository can't be written", async (t) => {
  await assertWording(t, healthOf(sampleArchive({ trouble: "The target is empty" }))?.text);
});
