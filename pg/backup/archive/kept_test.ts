// Tests the marks in the backup repository that say which backups an operator keeps permanently.
//
// The first argument of `sampleBackup()` is the day of the backup. `sampleArchive()` is the state of the archive in the
// cluster, which `updateKeptMarks()` copies to the repository.

import { assertEquals } from "@std/assert";
import { addSampleBackup, sampleArchive, sampleBackup } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { createMemoryStore } from "../../../tests/kits/pg/archive/memory_store.ts";
import { readKeptBackups, updateKeptMarks } from "./kept.ts";

Deno.test("updateKeptMarks() replaces the earlier marks", async () => {
  const store = createMemoryStore();
  const first = sampleBackup(0, { id: "first" });
  const second = sampleBackup(1, { id: "second", name: "audit" });
  await addSampleBackup(store, sampleArchive(), first);
  await addSampleBackup(store, sampleArchive(), second);
  await updateKeptMarks(store, sampleArchive({ backups: [{ ...first, isKept: true }, { ...second, isKept: true }] }));

  await updateKeptMarks(store, sampleArchive({ backups: [{ ...first, isKept: false }, { ...second, isKept: true }] }));

  assertEquals(await readKeptBackups(store), [{ id: "second", name: "audit" }]);
});

Deno.test("readKeptBackups() returns a marked backup that is missing from the repository", async () => {
  const store = createMemoryStore();
  const neverStored = sampleBackup(0, { id: "missing", isKept: true });

  await updateKeptMarks(store, sampleArchive({ backups: [neverStored] }));

  assertEquals(await readKeptBackups(store), [{ id: "missing", name: null }]);
});
