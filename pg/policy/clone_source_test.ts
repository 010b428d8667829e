import { assertEquals } from "@std/assert";
import { member } from "../../tests/kits/pg/cluster/state_kit.ts";
import { chooseCloneSource } from "./clone_source.ts";

for (
  const [name, standbys, expected] of [
    ["the primary alone", [], [1, 1, 1, 1]],
    ["each standby, and then the primary", [member(2), member(3)], [2, 3, 1, 2]],
    ["a tagged standby first", [member(2), member(3, { tags: { clonefrom: true } })], [3, 2, 1, 3]],
    ["the own zone first, and another site last", [member(2, { site: "far" }), member(3, { zone: "a" })], [3, 1, 2, 3]],
  ] as const
) {
  Deno.test(`failed clones take their sources in turn: ${name} (R29)`, () => {
    const sources = [0, 1, 2, 3].map((failures) => chooseCloneSource({ zone: "a" }, member(1), standbys, failures).id);
    assertEquals(sources, [...expected]);
  });
}
