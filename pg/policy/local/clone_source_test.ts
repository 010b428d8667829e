// Tests the order in which a node tries clone sources. Node 1 is the primary.

import { assertEquals } from "@std/assert";
import { member } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { chooseCloneSource } from "./clone_source.ts";

// `expected` lists the source after 0, 1, 2 and 3 failed clones.
for (
  const [name, standbys, expected] of [
    ["the primary alone", [], [1, 1, 1, 1]],
    ["the primary, and then each standby", [member(2), member(3)], [1, 2, 3, 1]],
    ["a tagged standby first", [member(2), member(3, { tags: { clonefrom: true } })], [3, 1, 2, 3]],
    ["another site last", [member(2, { site: "far" }), member(3, { zone: "a" })], [1, 3, 2, 1]],
  ] as const
) {
  Deno.test(`failed clones take their sources in turn: ${name} (R29)`, () => {
    const sources = [0, 1, 2, 3].map((failures) => chooseCloneSource({ zone: "a" }, member(1), standbys, failures).id);
    assertEquals(sources, [...expected]);
  });
}

Deno.test("a node in a remote site clones a standby of that site before the primary", () => {
  assertEquals(chooseCloneSource({ site: "far" }, member(1), [member(2), member(3, { site: "far" })], 0).id, 3);
});
