// Tests the order in which a node tries other nodes as the source of a clone. A site is a data center, and nodes
// without one are in the same site.
//
// After a failure it tries the next source, because the fault may be the source's (rule R29 in
// docs/internals/rules.md).

import { assertEquals } from "@std/assert";
import { member } from "../../../tests/kits/pg/cluster/state_kit.ts";
import type { DatabaseNode } from "../../cluster/mod.ts";
import { chooseCloneSource } from "./clone_source.ts";

/** Node 1. `member(id)` is a node without a site or tags. */
const PRIMARY = member(1);

/** The IDs of the sources that a node in zone "a" chooses for its first four tries, when each clone fails. */
function firstFourSources(standbys: readonly DatabaseNode[]): number[] {
  return [0, 1, 2, 3].map((failures) => chooseCloneSource({ zone: "a" }, PRIMARY, standbys, failures).id);
}

Deno.test("chooseCloneSource() keeps choosing the primary if there is no standby", () => {
  assertEquals(firstFourSources([]), [1, 1, 1, 1]);
});

Deno.test("chooseCloneSource() tries the primary and each standby in turn", () => {
  assertEquals(firstFourSources([member(2), member(3)]), [1, 2, 3, 1]);
});

Deno.test("chooseCloneSource() tries a standby with the tag clonefrom first", () => {
  const standbys = [member(2), member(3, { tags: { clonefrom: true } })];

  assertEquals(firstFourSources(standbys), [3, 1, 2, 3]);
});

Deno.test("chooseCloneSource() tries a standby in another site last", () => {
  const standbys = [member(2, { site: "far" }), member(3, { zone: "a" })];

  assertEquals(firstFourSources(standbys), [1, 3, 2, 1]);
});

Deno.test("chooseCloneSource() prefers a standby in the node's own site to a primary in another", () => {
  const standbys = [member(2), member(3, { site: "far" })];
  const failures = 0;

  const source = chooseCloneSource({ site: "far" }, PRIMARY, standbys, failures);

  assertEquals(source.id, 3);
});
