// A FileWatcher reports a change or a failure only when two polls in a row agree, so that it never uses a half-written
// file.
import { assertEquals } from "@std/assert";
import { FileWatcher } from "./file_watcher.ts";

/** What each poll reads ("!" begins an error), and what the watcher reports. The file initially contains "old". */
const CASES: [what: string, reads: string[], expected: string[]][] = [
  ["an unchanged file", ["old", "old", "old"], []],
  ["a lasting change", ["new", "new", "new"], ["loaded new"]],
  ["a half-written file, and then the whole", ["half", "new", "new"], ["loaded new"]],
  ["changes that are reverted at once", ["new", "old", "new", "old"], []],
  ["two changes", ["a", "a", "b", "b"], ["loaded a", "loaded b"]],
  ["a file that is missing for one poll", ["!missing", "old"], []],
  ["a file that stays missing", ["!missing", "!missing", "!missing"], ["failed missing"]],
  [
    "a file that is invalid, then missing, then valid",
    ["!wrong", "!wrong", "!missing", "!missing", "new", "new"],
    ["failed wrong", "failed missing", "loaded new"],
  ],
  ["a failure that recurs", ["!a", "!a", "old", "!a", "!a"], ["failed a", "failed a"]],
];

for (const [what, reads, expected] of CASES) {
  Deno.test(`FileWatcher reports ${expected.join(", ") || "nothing"} for ${what}`, async () => {
    const reports: string[] = [];
    let readCount = 0;
    const watcher = new FileWatcher("old", () => {
      const text = reads[readCount++] ?? "";
      return text.startsWith("!") ? Promise.reject(new Error(text.slice(1))) : Promise.resolve(text);
    }, (why) => reports.push(`failed ${why}`));
    watcher.onChange(() => reports.push(`loaded ${watcher.current()}`));

    for (let poll = 0; poll < reads.length; poll++) await watcher.poll();
    await watcher.stop();

    assertEquals(reports, expected);
  });
}
