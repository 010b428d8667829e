// Tests the Raft commands that change the state of the WAL archive.
//
// - An epoch is the term of one primary. The current one is 2.
// - A job is a base backup or a test restore. The sample job has the ID "j".
// - A "claim" is a numbered object in the repository, by which a cluster proves that it owns the archive.
//
// The sample archive has the ID "a", claim 2, WAL up to LSN 4000, and backup "0". `sampleBackup(day)` has its day as
// its ID, and needs the WAL from 100 * day + 10 to 100 * day + 20. `assertWording()` compares a text with its snapshot.

import { assert, assertEquals, assertNotEquals, assertStrictEquals, assertStringIncludes } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { sampleArchive, sampleBackup, sampleBackupJob } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { parentForIncremental } from "./catalog.ts";
import { applyArchiveCommand } from "./reducer.ts";
import { type ArchiveCommand, type ArchiveState, NO_ARCHIVE, type WalArchive } from "./types.ts";

const assertWording = wordingOf(import.meta.url);

const LOG_ENTRY = { index: 9, openEpoch: 2 };
const OLD_EPOCH = 1;

function stateAfter(archive: Partial<WalArchive>, ...commands: ArchiveCommand[]): ArchiveState {
  let state: ArchiveState = { ...NO_ARCHIVE, archive: sampleArchive(archive) };
  for (const command of commands) state = applyArchiveCommand(state, command, LOG_ENTRY).state;
  return state;
}

function archiveAfter(archive: Partial<WalArchive>, ...commands: ArchiveCommand[]): WalArchive {
  return present(stateAfter(archive, ...commands).archive, "an archive");
}

/** Records that more WAL was archived. */
const ADVANCE = {
  type: "advance",
  epoch: 2,
  archive: "a",
  to: { timeline: 2, folder: "", lsn: 5000, atMs: 1 },
} as const;
/** The name that it asks for is the ID of the sample backup. */
const REQUEST_BACKUP = { type: "request", atMs: 1, task: { kind: "full", name: "0" } } as const;
/** The primary has found that another cluster owns the archive. */
const LOSE_CLAIM = { type: "claim_lost", epoch: 2, archive: "a", number: 2 } as const;
/** A new primary continues the archive. */
const RESUME = { type: "resume", epoch: 2, history: sampleArchive().history } as const;

const BACKUP_JOB = sampleBackupJob("full");
/** The archive has moved to another repository, which a command without `movedAtClaim` does not know of. */
const MOVED = { movedAtClaim: 3 };
const FULL_AND_INCREMENTAL = [sampleBackup(0), sampleBackup(2, { parent: "0" })];
const GAP_IN_BACKUP_1 = [{ fromLsn: 112, toLsn: 114, afterMs: 0, why: "" }];

function finishBackupOf(day: number): ArchiveCommand {
  return { type: "finish", id: "j", text: "", atMs: 1, result: { kind: "backup", backup: sampleBackup(day) } };
}

function deleteBackup(id: string): ArchiveCommand {
  return { type: "delete", ids: [id] };
}

/** `archive` is how the archive differs from the sample, or null if there is none. */
const REFUSALS: { name: string; archive?: Partial<WalArchive> | null; command: ArchiveCommand; reason: string }[] = [
  { name: "advancing without an archive", archive: null, command: ADVANCE, reason: "There is no WAL archive" },
  {
    name: "advancing as a former primary",
    command: { ...ADVANCE, epoch: OLD_EPOCH },
    reason: "no longer the active primary",
  },
  {
    name: "advancing backwards",
    command: { ...ADVANCE, to: { ...ADVANCE.to, lsn: 3999 } },
    reason: "already been archived beyond this position",
  },
  { name: "advancing another archive", command: { ...ADVANCE, archive: "b" }, reason: "no longer accepts writes" },
  { name: "advancing in the location before a move", archive: MOVED, command: ADVANCE, reason: "has been moved" },
  {
    name: "advancing a closed archive",
    archive: { closedBy: "lost_claim" },
    command: ADVANCE,
    reason: "no longer accepts writes",
  },
  {
    name: "ending the archive as a former primary",
    command: { type: "end", epoch: OLD_EPOCH },
    reason: "no longer the active primary",
  },
  {
    name: "auditing the location before a move",
    archive: MOVED,
    command: { ...ADVANCE, type: "audit", atMs: 1, missing: [], reuploaded: [] },
    reason: "has been moved",
  },
  {
    name: "resuming a closed archive",
    archive: { closedBy: "recovery" },
    command: RESUME,
    reason: "no longer accepts writes",
  },
  {
    name: "skipping a claim number",
    command: { type: "claim", epoch: 2, archive: "a", claim: { number: 4, nonce: "" } },
    reason: "ownership record is outdated",
  },
  { name: "losing an outdated claim", command: { ...LOSE_CLAIM, number: 1 }, reason: "ownership record is outdated" },
  {
    name: "losing a claim as a former primary",
    command: { ...LOSE_CLAIM, epoch: OLD_EPOCH },
    reason: "no longer the active primary",
  },
  {
    name: "requesting a second job",
    archive: { jobs: [BACKUP_JOB] },
    command: REQUEST_BACKUP,
    reason: "Job j is in progress",
  },
  {
    name: "requesting a backup under the name of another",
    command: REQUEST_BACKUP,
    reason: "A backup named 0 already exists",
  },
  {
    name: "exceeding 2000 backups, including those yet to be removed",
    archive: { garbage: Array(1999).fill("x") }, // Backup "0" makes it 2000.
    command: REQUEST_BACKUP,
    reason: "limit of 2000 backups",
  },
  {
    name: "testing an unknown backup",
    command: { ...REQUEST_BACKUP, task: { kind: "test", backup: "x" } },
    reason: "does not exist",
  },
  {
    name: "assigning a running job",
    archive: { jobs: [BACKUP_JOB] },
    command: { type: "assign", epoch: 2, id: "j", member: 1 },
    reason: "not waiting to be assigned",
  },
  { name: "finishing an unknown job", command: finishBackupOf(1), reason: "no longer active" },
  {
    name: "finishing a backup after a failover",
    archive: { jobs: [{ ...BACKUP_JOB, epoch: OLD_EPOCH }] },
    command: finishBackupOf(1),
    reason: "The primary has changed",
  },
  {
    name: "finishing a backup beyond the archived WAL",
    archive: { jobs: [BACKUP_JOB] },
    // It needs the WAL up to LSN 4020.
    command: finishBackupOf(40),
    reason: "WAL required by the backup is missing",
  },
  {
    name: "finishing a backup across missing WAL",
    archive: { jobs: [BACKUP_JOB], gaps: GAP_IN_BACKUP_1 },
    command: finishBackupOf(1),
    reason: "WAL required by the backup is missing",
  },
  {
    name: "finishing a backup that is older than the newest",
    archive: { jobs: [BACKUP_JOB], backups: FULL_AND_INCREMENTAL },
    command: finishBackupOf(1),
    reason: "WAL required by the backup is missing",
  },
  {
    name: "deleting a backup during a job",
    archive: { jobs: [BACKUP_JOB], backups: FULL_AND_INCREMENTAL },
    command: deleteBackup("2"),
    reason: "may need this backup",
  },
  { name: "deleting an unknown backup", command: deleteBackup("9"), reason: "already been deleted" },
  {
    name: "deleting the parent of a backup",
    archive: { backups: FULL_AND_INCREMENTAL },
    command: deleteBackup("0"),
    reason: "Incremental backup 2 depends on this backup",
  },
  {
    name: "deleting the newest restorable backup",
    archive: { backups: FULL_AND_INCREMENTAL, gaps: GAP_IN_BACKUP_1 },
    command: deleteBackup("2"),
    reason: "Cannot delete the newest restorable backup",
  },
];

for (const { name, archive = {}, command, reason } of REFUSALS) {
  Deno.test(`${name} is refused`, async (t) => {
    const before = { ...NO_ARCHIVE, archive: archive && sampleArchive(archive) };

    const { state, result } = applyArchiveCommand(before, command, LOG_ENTRY);

    assert(result.kind === "refused");
    assertStringIncludes(result.why, reason);
    await assertWording(t, result.why);
    assertStrictEquals(state, before);
  });
}

const TESTING = { jobs: [sampleBackupJob("test")] };
/** With a `fault`, the restore itself has failed. Without one, the test could not run. */
const FAIL_JOB = { type: "fail", id: "j", text: "Block 7", atMs: 1 } as const;
/** The ID of the data directory that the sample backups were taken from. */
const INCARNATION = sampleBackup(0).incarnation;

Deno.test("a test that could not run counts against neither the restore nor the backup", () => {
  const archive = archiveAfter(TESTING, FAIL_JOB);

  assertNotEquals(archive.jobs[0]?.hasFailedRestore, true);
  assertEquals(parentForIncremental(archive, INCARNATION)?.id, "0");
});

Deno.test("a failed restore that found no damage leaves the backup usable as a parent", () => {
  const archive = archiveAfter(TESTING, { ...FAIL_JOB, fault: { damaged: [] } });

  assertEquals(archive.jobs[0]?.hasFailedRestore, true);
  assertEquals(parentForIncremental(archive, INCARNATION)?.id, "0");
});

Deno.test("a failed restore that found damage rules the backup out as a parent", () => {
  const archive = archiveAfter(TESTING, { ...FAIL_JOB, fault: { damaged: ["0"] } });

  assertEquals(archive.jobs[0]?.hasFailedRestore, true);
  assertEquals(parentForIncremental(archive, INCARNATION), null);
});

const WAITING_SINCE_OLD_EPOCH: Partial<WalArchive> = {
  epoch: OLD_EPOCH,
  jobs: [{ ...BACKUP_JOB, state: "waiting", epoch: OLD_EPOCH }],
};
const CLOSINGS = [
  { name: "a recovery", command: { type: "recover" }, closedBy: "recovery" },
  { name: "a lost claim", command: LOSE_CLAIM, closedBy: "lost_claim" },
] as const;

for (const { name, command, closedBy } of CLOSINGS) {
  Deno.test(`${name} closes the archive to new WAL and jobs, but keeps its backups`, () => {
    const archive = archiveAfter(WAITING_SINCE_OLD_EPOCH, command);

    assertEquals(archive.closedBy, closedBy);
    assertEquals(archive.epoch, 0, "no primary may write");
    assertEquals(archive.jobs[0]?.state, "failed");
    assertEquals(archive.backups, sampleArchive().backups);
  });
}

Deno.test("a new primary continues the archive with its backups", () => {
  const archive = archiveAfter(WAITING_SINCE_OLD_EPOCH, RESUME);

  assertEquals(archive.epoch, 2);
  assertEquals(archive.closedBy, null);
  assertEquals(archive.backups, sampleArchive().backups);
});

Deno.test("a new primary fails a backup that was requested in an earlier epoch", () => {
  const archive = archiveAfter(WAITING_SINCE_OLD_EPOCH, RESUME);

  assertEquals(archive.jobs[0]?.state, "failed");
});

Deno.test("a new primary keeps a backup that was requested in its own epoch", () => {
  const archive = archiveAfter({ epoch: OLD_EPOCH }, { ...REQUEST_BACKUP, task: { kind: "full", name: null } }, RESUME);

  assertEquals(archive.jobs[0]?.state, "waiting");
});

/** `garbage` lists backups to delete from the new location. */
const MOVE = { type: "move", epoch: 2, archive: "a", atMs: 1, target: "/new", expiredClaims: 0, garbage: [] } as const;

Deno.test("a move records the new location, which begins with the next claim", () => {
  const archive = archiveAfter({}, MOVE);

  assertEquals(archive.target, "/new");
  assertEquals(archive.movedAtClaim, sampleArchive().claim.number + 1);
});

Deno.test("a move invalidates every check of the old location", () => {
  const archive = archiveAfter(TESTING, MOVE);

  assertEquals(archive.jobs[0]?.state, "failed");
  assertEquals(archive.auditedAtMs, null);
  assertEquals(archive.tested, null);
});

Deno.test("a move does not delete a backup that the archive still lists", () => {
  const archive = archiveAfter({ backups: [sampleBackup(0)] }, { ...MOVE, garbage: ["expired", "0"] });

  assertEquals(archive.garbage, ["expired"]);
});

// A major upgrade ends archive "a" and begins "b". The state remembers "a" as a former archive, until it has expired
// and been removed. A marker identifies a repository.
const NEXT_ARCHIVE = {
  type: "begin",
  epoch: 2,
  history: [],
  identity: sampleArchive({ id: "b", follows: ["a"] }),
} as const;
const END_FOR_UPGRADE = { type: "end", epoch: 2, isFollowed: true } as const;
const UPGRADE = [END_FOR_UPGRADE, NEXT_ARCHIVE];
const EXPIRE = { type: "expire", epoch: 2, archive: "a" } as const;
const KEEP_BACKUP = { type: "keep", id: "0", isKept: true } as const;

function formerArchivesAfter(...commands: ArchiveCommand[]): Record<string, "retained" | "expired"> {
  const { former } = stateAfter({}, ...commands);
  return Object.fromEntries(former.map(({ id, isExpired }) => [id, isExpired ? "expired" : "retained"]));
}

Deno.test("an upgrade leaves a former archive", () => {
  assertEquals(formerArchivesAfter(...UPGRADE), { a: "retained" });
});

Deno.test("an archive that was turned off or replaced is no former archive, so it never expires", () => {
  assertEquals(formerArchivesAfter({ type: "end", epoch: 2 }, NEXT_ARCHIVE, EXPIRE), {});
  assertEquals(formerArchivesAfter(NEXT_ARCHIVE, EXPIRE), {});
});

Deno.test("an upgrade leaves no former archive if the next one is in another repository", () => {
  const elsewhere = { ...NEXT_ARCHIVE, identity: sampleArchive({ id: "b", marker: "another repository" }) };

  assertEquals(formerArchivesAfter(END_FOR_UPGRADE, elsewhere), {});
});

Deno.test("a former archive stays expired even if its backup is then marked as kept", () => {
  assertEquals(formerArchivesAfter(...UPGRADE, EXPIRE, KEEP_BACKUP), { a: "expired" });
});

Deno.test("a former primary cannot expire a former archive", () => {
  assertEquals(formerArchivesAfter(...UPGRADE, { ...EXPIRE, epoch: OLD_EPOCH }), { a: "retained" });
});

Deno.test("a former archive does not expire with a backup that was marked as kept before or after the upgrade", () => {
  assertEquals(formerArchivesAfter(KEEP_BACKUP, ...UPGRADE, EXPIRE), { a: "retained" });
  assertEquals(formerArchivesAfter(...UPGRADE, KEEP_BACKUP, EXPIRE), { a: "retained" });
});

Deno.test("a former archive expires once its backup is no longer kept", () => {
  const release = { ...KEEP_BACKUP, isKept: false };

  assertEquals(formerArchivesAfter(KEEP_BACKUP, ...UPGRADE, release, EXPIRE), { a: "expired" });
});

Deno.test("an expired archive is forgotten after its removal", () => {
  assertEquals(formerArchivesAfter(...UPGRADE, EXPIRE, { ...EXPIRE, type: "forget" }), {});
});
