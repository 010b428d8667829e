import { assertEquals } from "@std/assert";
import { sampleArchive } from "../../tests/kits/pg/archive/archive_kit.ts";
import { archivesAfter, branchAfterRecovery, newBranch, withHeartbeat } from "./branches.ts";
import type { Branch, Heartbeat, StoredIdentity } from "./types.ts";

function beat(branch: string, number: number, nonce = "n"): Heartbeat {
  return { branch, number, nonce, atMs: number };
}

const FIRST = newBranch("a", { heartbeat: beat("a", 5) });
const CHOSEN: Branch = { ...FIRST, isChosen: true };
const RECOVERED = branchAfterRecovery(FIRST, "b", 9, { heartbeat: beat("a", 7), supersedes: {}, activity: "then" });

Deno.test("what a primary finds in the archive decides who it is, who its rivals are, and whether it waits (R50)", () => {
  const table: [what: string, Branch, found: Heartbeat[], activity: string | null, isQuiet: boolean, then: string][] = [
    ["its own heartbeat", FIRST, [beat("a", 5)], null, false, "a [] writes"],
    ["a former primary's late one", FIRST, [beat("a", 4, "x")], null, false, "a [] writes"],
    ["a later one of its branch", FIRST, [beat("a", 6)], null, false, "new [a] waits"],
    ["another of its number", FIRST, [beat("a", 5, "x")], null, false, "new [a] waits"],
    ["another branch", FIRST, [beat("b", 0)], null, false, "a [b] writes"],
    ["that after a choice", { ...CHOSEN, rivals: [beat("b", 0)] }, [beat("b", 3)], null, false, "a [] writes"],
    ["one that has come since a choice", CHOSEN, [beat("b", 3)], null, false, "a [b] writes"],
    ["a chosen one's rival goes on", { ...FIRST, supersedes: { b: 3 } }, [beat("b", 4)], null, false, "a [b] writes"],
    ["a parent as it was", RECOVERED, [beat("a", 7)], "then", false, "b [] waits"],
    ["a parent that has been still", RECOVERED, [beat("a", 7)], "then", true, "b [] writes"],
    ["an idle parent that lives", RECOVERED, [beat("a", 8)], "now", false, "b [a] waits"],
    ["a parent that has only added WAL", RECOVERED, [beat("a", 7)], "now", true, "b [a] writes"],
  ];
  for (const [what, branch, found, activity, isQuiet, then] of table) {
    const change = { type: "heartbeat", archive: "a", nonce: "new", atMs: 10, found, activity, isQuiet } as const;
    const { id, rivals, waiting } = withHeartbeat(sampleArchive({ branch }), change);
    assertEquals(`${id} [${rivals.map(({ branch }) => branch)}] ${waiting ? "waits" : "writes"}`, then, what);
  }
});

Deno.test("a recovery follows its cluster into later archives, but not a copy (R50)", () => {
  const begun = (id: string, archive: string, branch: string): StoredIdentity =>
    sampleArchive({ id, origin: { archive, branch } });
  const later = [begun("b", "a", "copy"), begun("c", "a", "a"), begun("d", "c", "c"), begun("e", "b", "b")];
  assertEquals(archivesAfter(sampleArchive(), later).map(({ id }) => id), ["c", "d"]);
  assertEquals(archivesAfter(sampleArchive({ id: "m" }), [begun("n", "a", "copy")]), []);
});
