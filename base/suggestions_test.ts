import { assertEquals } from "@std/assert";
import { editDistance, findNearestWord } from "./suggestions.ts";

Deno.test("editDistance() counts insertions, deletions, substitutions and transpositions as one edit each", () => {
  const table: readonly (readonly [string, string, number])[] = [
    ["", "", 0],
    ["abc", "", 3],
    ["", "ab", 2],
    ["same", "same", 0],
    ["kitten", "sitting", 3],
    ["form", "from", 1],
    ["electoin", "election", 1],
    ["abcd", "acbd", 1],
    ["ab", "ba", 1],
  ];
  for (const [a, b, distance] of table) {
    assertEquals(editDistance(a, b), distance, `${a} and ${b}`);
    assertEquals(editDistance(b, a), distance, `${b} and ${a}`);
  }
});

Deno.test("findNearestWord() returns the nearest word, or null if none is close", () => {
  const known = ["listen", "advertise", "election_timeout"];
  assertEquals(findNearestWord("lsiten", known), "listen");
  assertEquals(findNearestWord("electiontimeout", known), "election_timeout");
  assertEquals(findNearestWord("nothing_like_it", known), null);
  assertEquals(findNearestWord("listen", []), null);
});

Deno.test("findNearestWord() returns the first of equally near words", () => {
  assertEquals(findNearestWord("cat", ["car", "cap"]), "car");
});
