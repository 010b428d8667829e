// Tests the rotation of backup encryption keys. A ring is written as one letter per key, with the active key last.

import { assert, assertEquals, assertMatch } from "@std/assert";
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

const ENTRY = { index: 1, openEpoch: 2 };
const STATE: ArchiveState = {
  ...NO_ARCHIVE,
  keys: keysOf("a"),
  archive: sampleArchive(),
  targets: { 1: usableRepositoryReport(), 2: usableRepositoryReport() },
};
const ROTATE: ArchiveCommand = { type: "keys", keys: keysOf("b"), replaces: true, atMs: 1 };

function keysOf(ids: string): BackupKey[] {
  return [...ids].map((id) => ({ id, secret: id }));
}

function applyCommand(state: ArchiveState, command: ArchiveCommand): ArchiveState {
  return applyArchiveCommand(state, command, ENTRY).state;
}

function problemsOf(state: ArchiveState): string {
  return String(backupHealthOf(state, [1, 2], backupDay(1), (id) => `node ${id}`)?.problems.map(({ text }) => text));
}

Deno.test("withKeys() drops no key, and never reactivates an old one", () => {
  const cases = [
    ["", "ab", false, "ab"],
    ["a", "b", false, "ba"],
    ["a", "b", true, "ab"],
    ["a", "ab", false, "ab"],
    ["ab", "a", true, "ab"],
    ["bc", "ab", true, "abc"],
  ] as const;

  for (const [ring, keys, replaces, expected] of cases) {
    assertEquals(withKeys(keysOf(ring), keysOf(keys), { replaces }), keysOf(expected));
  }
});

Deno.test("a key rotation aborts the running job, and requires a full backup before any test restore", async (t) => {
  const busy = sampleArchive({ jobs: [sampleBackupJob("full")] });
  assertEquals(applyCommand({ ...STATE, archive: busy }, ROTATE).archive?.garbage, ["j"]);

  const state = applyCommand(STATE, ROTATE);
  assertEquals(dueBackupTask(present(state.archive, "an archive"), SAMPLE_BACKUP_POLICY, backupDay(0.5)), {
    kind: "full",
    name: null,
  });
  await assertWording(t, problemsOf(state));

  const task = { kind: "test", backup: "0" } as const;
  const { result } = applyArchiveCommand(state, { type: "request", task, atMs: 1 }, ENTRY);

  assert(result.kind === "refused");
  await assertWording(t, result.why);
});

Deno.test("health warns of encryption until a copy of all keys is confirmed", () => {
  assertEquals(problemsOf(STATE), "");

  const report = { ...usableRepositoryReport(), encrypts: true };
  const confirm: ArchiveCommand = { type: "keys_kept", ids: ["a"] };
  const encrypting = applyCommand(STATE, { type: "target", member: 2, report });

  assertMatch(problemsOf(encrypting), /key confirm/);

  const confirmed = applyCommand(encrypting, confirm);
  assertEquals(problemsOf(confirmed), "");
  assertMatch(problemsOf(applyCommand(applyCommand(confirmed, ROTATE), confirm)), /key confirm/);
});
