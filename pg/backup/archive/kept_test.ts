import { assertEquals } from "@std/assert";
import { addSampleBackup, sampleArchive, sampleBackup } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { createMemoryStore } from "../../../tests/kits/pg/archive/memory_store.ts";
import { readKeptBackups, updateKeptMarks } from "./kept.ts";

Deno.test("readKeptBackups() returns the latest marks, even for a backup whose entry is missing", async () => {
  const store = createMemoryStore();
  const backups = [sampleBackup(0), sampleBackup(1, { name: "audit" }), sampleBackup(2)];

  // Backup 2 is never written to the repository.
  for (const backup of backups.slice(0, 2)) await addSampleBackup(store, sampleArchive(), backup);
  for (const kept of [["0", "1"], ["1", "2"]]) {
    const marked = backups.map((backup) => ({ ...backup, isKept: kept.includes(backup.id) }));
    await updateKeptMarks(store, sampleArchive({ backups: marked }));
  }

  assertEquals(await readKeptBackups(store), [{ id: "1", name: "audit" }, { id: "2", name: null }]);
});
