// A configuration is written as its member IDs: "1 2w 3l" has a voter, a witness and a learner. "3l>voter" is a learner
// that awaits promotion.

import { assertEquals, assertThrows } from "@std/assert";
import { InvariantError } from "../../base/mod.ts";
import { testConfiguration } from "../../tests/kits/raft/core/fixtures.ts";
import {
  changeConfiguration,
  compactConfigurations,
  type ConfigurationAt,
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
import type { Configuration, Member } from "./types.ts";

Deno.test("changeConfiguration() changes one member, or returns the reason for refusing", () => {
  const add = { kind: "add", incarnation: 7, address: "a", promoteTo: null };
  const table: [string, ConfigurationChange, string][] = [
    ["1 3", { ...add, kind: "add", id: 2, promoteTo: null }, "[1 2l 3]"],
    ["1 2", { ...add, kind: "add", id: 2, promoteTo: null }, "duplicate_member"],
    ["1 2w 3l", { kind: "remove", id: 2 }, "[1 3l]"],
    ["1 3l", { kind: "remove", id: 3 }, "[1]"],
    ["1 3l", { kind: "remove", id: 1 }, "last_voter"],
    ["1 3l", { kind: "remove", id: 9 }, "unknown_member"],
    ["1 3l", { kind: "promote", id: 3, role: "voter" }, "[1 3]"],
    ["1 3l", { kind: "promote", id: 3, role: "witness" }, "[1 3w]"],
    ["1 3", { kind: "promote", id: 3, role: "witness" }, "not_a_learner"],
    ["1 3", { kind: "promote", id: 4, role: "voter" }, "unknown_member"],
    ["1 3", { kind: "move", id: 3, address: "b" }, "[1 3]"],
  ];
  for (const [before, change, expected] of table) {
    const configuration = testConfiguration(before);
    const copy = structuredClone(configuration);
    const next = changeConfiguration(configuration, change);
    const outcome = typeof next === "string" ? next : describeConfiguration(next);

    assertEquals(outcome, expected, `${before}: ${JSON.stringify(change)}`);
    assertEquals(configuration, copy, "the input configuration was changed");
  }
});

Deno.test("changeConfiguration() accepts members up to MAX_MEMBERS", () => {
  const ids = Array.from({ length: MAX_MEMBERS }, (_, index) => index + 1);
  const fields = { incarnation: 7, address: "a", promoteTo: null };
  const add = { kind: "add", id: 1000, ...fields } as const;

  const full = changeConfiguration(testConfiguration(ids.join(" ")), add);
  assertEquals(full, "too_many_members");

  const belowLimit = changeConfiguration(testConfiguration(ids.slice(1).join(" ")), add);
  assertEquals(typeof belowLimit, "object");
});

Deno.test("a promoted member no longer waits for its promotion", () => {
  const change = { kind: "promote", id: 2, role: "voter" } as const;
  const next = changeConfiguration(testConfiguration("1 2l>voter"), change);
  const members = typeof next === "string" ? [] : next.members;

  assertEquals(members.map((member) => member.promoteTo), [null, null]);
});

Deno.test("voters and witnesses vote, learners do not", () => {
  assertEquals(votersOf(testConfiguration("1 2w 3l 4")), [1, 2, 4]);
});

Deno.test("a configuration survives encoding and decoding", () => {
  const configuration = testConfiguration("1 2w 3l>voter");
  const decoded = decodeConfiguration(encodeConfiguration(configuration));

  assertEquals(decoded, configuration);
});

/** Configurations at the log indexes 2, 5 and 9. */
function history(): ConfigurationHistory {
  return [2, 5, 9].map((index): ConfigurationAt => {
    return { index, configuration: testConfiguration(`${index}`) };
  });
}

Deno.test("configurationAt() returns the latest configuration at or before an index", () => {
  const table: [index: number, expected: number][] = [[0, 2], [2, 2], [4, 2], [5, 5], [99, 9]];
  for (const [index, expected] of table) {
    assertEquals(configurationAt(history(), index).index, expected);
  }
});

Deno.test("truncateConfigurations() restores the previous configuration, and never removes the first", () => {
  for (const [index, latest] of [[10, 9], [9, 5], [6, 5], [5, 2], [3, 2]]) {
    const kept = history();
    truncateConfigurations(kept, index ?? 0);
    assertEquals(latestConfiguration(kept).index, latest);
  }
  assertThrows(() => truncateConfigurations(history(), 2), InvariantError);
});

Deno.test("compactConfigurations() drops the configurations that were superseded by an index", () => {
  const table: [index: number, kept: number[]][] = [[1, [2, 5, 9]], [5, [5, 9]], [8, [5, 9]], [99, [9]]];
  for (const [index, expected] of table) {
    const kept = history();
    compactConfigurations(kept, index);
    assertEquals(kept.map((item) => item.index), expected);
  }
});

Deno.test("changeConfiguration() returns too_many_members instead of throwing", () => {
  const add = { kind: "add", id: 1000, incarnation: 1, address: "", promoteTo: null } as const;

  const full = changeConfiguration(configurationOfSize(MAX_MEMBERS), add);
  assertEquals(full, "too_many_members");

  const belowLimit = changeConfiguration(configurationOfSize(MAX_MEMBERS - 1), add);
  assertEquals(typeof belowLimit, "object");
});

function configurationOfSize(size: number): Configuration {
  const members = Array.from(
    { length: size },
    (_, index): Member => ({ id: index + 1, incarnation: 1, role: "voter", promoteTo: null, address: "" }),
  );
  return { members };
}
