import { assertEquals } from "@std/assert";
import { editDistance, findNearestWord } from "./suggestions.ts";

const KNOWN_WORDS = ["listen", "advertise", "election_timeout"];

/** Checks the distance in both directions. */
function assertDistance(a: string, b: string, expected: number): void {
  assertEquals(editDistance(a, b), expected, `from "${a}" to "${b}"`);
  assertEquals(editDistance(b, a), expected, `from "${b}" to "${a}"`);
}

Deno.test("editDistance() is 0 for equal words", () => {
  assertDistance("", "", 0);
  assertDistance("same", "same", 0);
});

Deno.test("editDistance() counts each inserted, deleted or replaced letter", () => {
  assertDistance("abc", "", 3);
  assertDistance("", "ab", 2);
  assertDistance("kitten", "sitting", 3);
});

Deno.test("editDistance() counts two swapped letters as one edit", () => {
  assertDistance("form", "from", 1);
  assertDistance("electoin", "election", 1);
  assertDistance("abcd", "acbd", 1);
  assertDistance("ab", "ba", 1);
});

Deno.test("findNearestWord() corrects a typo", () => {
  assertEquals(findNearestWord("lsiten", KNOWN_WORDS), "listen");
  assertEquals(findNearestWord("electiontimeout", KNOWN_WORDS), "election_timeout");
});

Deno.test("findNearestWord() returns null if no word is close", () => {
  assertEquals(findNearestWord("nothing_like_it", KNOWN_WORDS), null);
  assertEquals(findNearestWord("listen", []), null);
});

Deno.test("findNearestWord() returns the first of equally near words", () => {
  assertEquals(findNearestWord("cat", ["car", "cap"]), "car");
});
