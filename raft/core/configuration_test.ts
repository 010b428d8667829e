// A configuration is Raft's membership, written here as its member IDs: "1 2w 3l" has a voter, a witness (which votes
// but holds no database) and a learner. "3l>voter" is a learner that awaits promotion.

import { assert, assertEquals, assertThrows } from "@std/assert";
import { InvariantError } from "../../base/mod.ts";
import { testConfiguration } from "../../tests/kits/raft/core/fixtures.ts";
import {
  changeConfiguration,
  compactConfigurations,
  configurationAt,
  type ConfigurationChange,
  type ConfigurationHistory,
  decodeConfiguration,
  describeConfiguration,
  encodeConfiguration,
  latestConfiguration,
  MAX_MEMBERS,
  truncateConfigurations,
  votersOf,
} from "./configuration.ts";

/** Applies a change, and returns the new configuration or the reason for the refusal. The input must stay intact. */
function afterChange(members: string, change: ConfigurationChange): string {
  const configuration = testConfiguration(members);
  const next = changeConfiguration(configuration, change);
  assertEquals(configuration, testConfiguration(members), "the input configuration was modified");
  return typeof next === "string" ? next : describeConfiguration(next);
}

/** The addition of a member. Its other fields are arbitrary. */
function add(id: number): ConfigurationChange {
  return { kind: "add", id, incarnation: 7, address: "a", promoteTo: null };
}

/** The voters 1 to `count`. */
function voters(count: number): string {
  return Array.from({ length: count }, (_, index) => index + 1).join(" ");
}

Deno.test("changeConfiguration() adds a member as a learner, in the order of IDs", () => {
  assertEquals(afterChange("1 3", add(2)), "[1 2l 3]");
});

Deno.test("changeConfiguration() refuses to add an ID twice", () => {
  assertEquals(afterChange("1 2", add(2)), "duplicate_member");
});

Deno.test("changeConfiguration() accepts members up to MAX_MEMBERS", () => {
  assertEquals(afterChange(voters(MAX_MEMBERS - 1), add(1000)), `[${voters(MAX_MEMBERS - 1)} 1000l]`);
  assertEquals(afterChange(voters(MAX_MEMBERS), add(1000)), "too_many_members");
});

Deno.test("changeConfiguration() removes a witness or a learner", () => {
  assertEquals(afterChange("1 2w 3l", { kind: "remove", id: 2 }), "[1 3l]");
  assertEquals(afterChange("1 3l", { kind: "remove", id: 3 }), "[1]");
});

Deno.test("changeConfiguration() refuses to remove the last voter", () => {
  assertEquals(afterChange("1 3l", { kind: "remove", id: 1 }), "last_voter");
});

Deno.test("changeConfiguration() refuses to change an unknown member", () => {
  assertEquals(afterChange("1 3l", { kind: "remove", id: 9 }), "unknown_member");
  assertEquals(afterChange("1 3", { kind: "promote", id: 4, role: "voter" }), "unknown_member");
});

Deno.test("changeConfiguration() promotes a learner to a voter or a witness", () => {
  assertEquals(afterChange("1 3l", { kind: "promote", id: 3, role: "voter" }), "[1 3]");
  assertEquals(afterChange("1 3l", { kind: "promote", id: 3, role: "witness" }), "[1 3w]");
});

Deno.test("changeConfiguration() promotes only learners", () => {
  assertEquals(afterChange("1 3", { kind: "promote", id: 3, role: "witness" }), "not_a_learner");
});

Deno.test("changeConfiguration() clears the pending promotion of a promoted learner", () => {
  const next = changeConfiguration(testConfiguration("1 2l>voter"), { kind: "promote", id: 2, role: "voter" });

  assert(typeof next !== "string");
  assertEquals(next.members.map((member) => member.promoteTo), [null, null]);
});

Deno.test("changeConfiguration() keeps the role of a member that moves to another address", () => {
  assertEquals(afterChange("1 3", { kind: "move", id: 3, address: "b" }), "[1 3]");
});

Deno.test("votersOf() includes witnesses, but not learners", () => {
  assertEquals(votersOf(testConfiguration("1 2w 3l 4")), [1, 2, 4]);
});

Deno.test("a configuration survives encoding and decoding", () => {
  const configuration = testConfiguration("1 2w 3l>voter");
  const decoded = decodeConfiguration(encodeConfiguration(configuration));

  assertEquals(decoded, configuration);
});

/** Arbitrary configurations at these log indexes. */
function historyAt(indexes: readonly number[]): ConfigurationHistory {
  return indexes.map((index) => ({ index, configuration: testConfiguration(`${index}`) }));
}

Deno.test("configurationAt() returns the latest configuration at or before an index", () => {
  const history = historyAt([2, 5, 9]);

  assertEquals(configurationAt(history, 2).index, 2);
  assertEquals(configurationAt(history, 4).index, 2);
  assertEquals(configurationAt(history, 5).index, 5);
  assertEquals(configurationAt(history, 99).index, 9);
});

Deno.test("configurationAt() returns the first configuration for an index before it", () => {
  assertEquals(configurationAt(historyAt([2, 5, 9]), 0).index, 2);
});

Deno.test("truncateConfigurations() restores the last configuration before an index", () => {
  const cases = [
    { from: 10, latest: 9 },
    { from: 9, latest: 5 },
    { from: 6, latest: 5 },
    { from: 5, latest: 2 },
    { from: 3, latest: 2 },
  ];

  for (const { from, latest } of cases) {
    const configurations = historyAt([2, 5, 9]);
    truncateConfigurations(configurations, from);
    assertEquals(latestConfiguration(configurations).index, latest);
  }
});

Deno.test("truncateConfigurations() refuses to remove the first configuration", () => {
  assertThrows(() => truncateConfigurations(historyAt([2, 5, 9]), 2), InvariantError);
});

Deno.test("compactConfigurations() drops the configurations that were superseded by an index", () => {
  const cases = [
    { upTo: 1, kept: [2, 5, 9] },
    { upTo: 5, kept: [5, 9] },
    { upTo: 8, kept: [5, 9] },
    { upTo: 99, kept: [9] },
  ];

  for (const { upTo, kept } of cases) {
    const configurations = historyAt([2, 5, 9]);
    compactConfigurations(configurations, upTo);
    assertEquals(configurations.map(({ index }) => index), kept);
  }
});
