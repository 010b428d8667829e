// A FileWatcher reports a change or a failure only when two polls in a row agree, so that it never uses a half-written
// file.
import { assertEquals } from "@std/assert";
import { FileWatcher } from "./file_watcher.ts";

const MISSING = new Error("missing");
const INVALID = new Error("invalid");

/** Watches a file that contains "old". Polls it once for each of `reads`, and returns what the watcher has reported. */
async function reportsFor(reads: readonly (string | Error)[]): Promise<string[]> {
  const reports: string[] = [];
  let current: string | Error = "old";
  const read = () => current instanceof Error ? Promise.reject(current) : Promise.resolve(current);
  const watcher = new FileWatcher("old", read, (why) => reports.push(`failed: ${why}`));
  watcher.onChange(() => reports.push(`loaded: ${watcher.current()}`));

  for (current of reads) await watcher.poll();
  await watcher.stop();
  return reports;
}

Deno.test("FileWatcher reports nothing for an unchanged file", async () => {
  assertEquals(await reportsFor(["old", "old", "old"]), []);
});

Deno.test("FileWatcher reports a lasting change once", async () => {
  assertEquals(await reportsFor(["new", "new", "new"]), ["loaded: new"]);
});

Deno.test("FileWatcher skips a half-written file", async () => {
  assertEquals(await reportsFor(["half", "new", "new"]), ["loaded: new"]);
});

Deno.test("FileWatcher ignores changes that are reverted at once", async () => {
  assertEquals(await reportsFor(["new", "old", "new", "old"]), []);
});

Deno.test("FileWatcher reports each of two lasting changes", async () => {
  assertEquals(await reportsFor(["a", "a", "b", "b"]), ["loaded: a", "loaded: b"]);
});

Deno.test("FileWatcher ignores a failure of a single poll", async () => {
  assertEquals(await reportsFor([MISSING, "old"]), []);
});

Deno.test("FileWatcher reports a lasting failure once", async () => {
  assertEquals(await reportsFor([MISSING, MISSING, MISSING]), ["failed: missing"]);
});

Deno.test("FileWatcher keeps reporting after a failure", async () => {
  const reports = await reportsFor([INVALID, INVALID, MISSING, MISSING, "new", "new"]);

  assertEquals(reports, ["failed: invalid", "failed: missing", "loaded: new"]);
});

Deno.test("FileWatcher reports a failure again if it recurs after a successful poll", async () => {
  const reports = await reportsFor([MISSING, MISSING, "old", MISSING, MISSING]);

  assertEquals(reports, ["failed: missing", "failed: missing"]);
});
