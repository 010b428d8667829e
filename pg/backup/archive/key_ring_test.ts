// Tests the rotation of backup encryption keys. A "ring" is the cluster's list of keys, whose last one is active. The
// tests write it as one letter per key. `assertWording()` compares a text with its snapshot.

import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { present } from "../../../base/mod.ts";
import {
  backupDay,
  SAMPLE_BACKUP_POLICY,
  sampleArchive,
  sampleBackupJob,
  usableRepositoryReport,
} from "../../../tests/kits/pg/archive/archive_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { dueBackupTask } from "./schedule.ts";
import { backupHealthOf } from "./health.ts";
import { withKeys } from "./key_ring.ts";
import { applyArchiveCommand } from "./reducer.ts";
import { type ArchiveCommand, type ArchiveState, type BackupKey, NO_ARCHIVE } from "./types.ts";

const assertWording = wordingOf(import.meta.url);

/** The Raft log entry of each command. Its values decide nothing here. */
const LOG_ENTRY = { index: 1, openEpoch: 2 };
const NODE_IDS = [1, 2];
/** A healthy archive with the key "a", and the backup "0" from day 0. No node encrypts yet. */
const STATE: ArchiveState = {
  ...NO_ARCHIVE,
  keys: keysOf("a"),
  archive: sampleArchive(),
  targets: { 1: usableRepositoryReport(), 2: usableRepositoryReport() },
};
/** Makes "b" the active key, which retires "a". */
const ROTATE: ArchiveCommand = { type: "keys", keys: keysOf("b"), replaces: true, atMs: 1 };

function keysOf(ids: string): BackupKey[] {
  return [...ids].map((id) => ({ id, secret: id }));
}

function applyCommands(state: ArchiveState, ...commands: ArchiveCommand[]): ArchiveState {
  return commands.reduce((before, command) => applyArchiveCommand(before, command, LOG_ENTRY).state, state);
}

function healthProblemsOf(state: ArchiveState): string {
  const health = present(backupHealthOf(state, NODE_IDS, backupDay(1), (id) => `node ${id}`), "the health");
  return health.problems.map(({ text }) => text).join();
}

/** `keys` are merged into `ring`. `replaces` is set in a rotation, which asks for a new active key. */
const MERGES = [
  { name: "fills an empty ring", ring: "", keys: "ab", replaces: false, expected: "ab" },
  { name: "adds an unrelated key as an old one", ring: "a", keys: "b", replaces: false, expected: "ba" },
  { name: "activates a new key in a rotation", ring: "a", keys: "b", replaces: true, expected: "ab" },
  { name: "follows a later version of the ring", ring: "a", keys: "ab", replaces: false, expected: "ab" },
  { name: "never reactivates an old key", ring: "ab", keys: "a", replaces: true, expected: "ab" },
  { name: "adds the keys of an earlier ring as old ones", ring: "bc", keys: "ab", replaces: true, expected: "abc" },
];

for (const { name, ring, keys, replaces, expected } of MERGES) {
  Deno.test(`withKeys() ${name}`, () => {
    assertEquals(withKeys(keysOf(ring), keysOf(keys), { replaces }), keysOf(expected));
  });
}

Deno.test("a key rotation discards the running backup", () => {
  const job = sampleBackupJob("full");

  const state = applyCommands({ ...STATE, archive: sampleArchive({ jobs: [job] }) }, ROTATE);

  // `garbage` lists the backups whose objects are to be removed.
  assertEquals(state.archive?.garbage, [job.id]);
});

Deno.test("a key rotation makes a full backup due before the next scheduled one", () => {
  const archive = present(applyCommands(STATE, ROTATE).archive, "an archive");

  // The sample policy takes one backup a day, so none would be due before day 1.
  assertEquals(dueBackupTask(archive, SAMPLE_BACKUP_POLICY, backupDay(0.5)), { kind: "full", name: null });
});

Deno.test("after a key rotation, the health asks for a backup with the new key", async (t) => {
  const rotated = applyCommands(STATE, ROTATE);

  const problems = healthProblemsOf(rotated);

  assertStringIncludes(problems, "Waiting for the first base backup with the new key");
  await assertWording(t, problems);
});

Deno.test("a test restore of a backup with a retired key is refused", async (t) => {
  const rotated = applyCommands(STATE, ROTATE);

  const { result } = applyArchiveCommand(
    rotated,
    { type: "request", task: { kind: "test", backup: "0" }, atMs: 1 },
    LOG_ENTRY,
  );

  assert(result.kind === "refused");
  assertStringIncludes(result.why, "Backup 0 uses a retired backup key");
  await assertWording(t, result.why);
});

/** Node 2 reports that it encrypts what it uploads. */
const START_ENCRYPTING: ArchiveCommand = {
  type: "target",
  member: 2,
  report: { ...usableRepositoryReport(), encrypts: true },
};
/** An operator confirms that key "a" is stored outside the cluster. */
const CONFIRM_KEY_A: ArchiveCommand = { type: "keys_kept", ids: ["a"] };

Deno.test("the health asks to confirm the key only once a node encrypts", () => {
  assertEquals(healthProblemsOf(STATE), "");
  assertMatch(healthProblemsOf(applyCommands(STATE, START_ENCRYPTING)), /key confirm/);
});

Deno.test("confirming the key clears the warning", () => {
  assertEquals(healthProblemsOf(applyCommands(STATE, START_ENCRYPTING, CONFIRM_KEY_A)), "");
});

Deno.test("after a rotation, confirming only the old key does not clear the warning", () => {
  const state = applyCommands(STATE, START_ENCRYPTING, CONFIRM_KEY_A, ROTATE, CONFIRM_KEY_A);

  assertMatch(healthProblemsOf(state), /key confirm/);
});
