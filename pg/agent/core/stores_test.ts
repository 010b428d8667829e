// Tests the files in which an agent, the pgraft process beside a PostgreSQL server, keeps its state across restarts.
//
// An epoch is the term of one primary. A pledge is a node's promise to follow no older epoch. An incarnation is the
// random ID of a data directory.
//
// Rule R12 in docs/internals/rules.md: a pledge must be on disk before the node acts on it.

import { assert, assertEquals, assertGreaterOrEqual } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../../tests/kits/base/directory.ts";
import { EMPTY_DURABLE_STATE } from "../../policy/mod.ts";
import { localMachine } from "./machine.ts";
import { isManaged, loadDurableState, Store } from "./stores.ts";

function openStore(directory: string): Promise<Store> {
  return Store.open(localMachine(directory));
}

Deno.test("loadDurableState() returns the empty state for a new directory", () =>
  withTempDirectory(async (directory) => {
    assertEquals(await loadDurableState(directory), EMPTY_DURABLE_STATE);
  }));

Deno.test("loadDurableState() returns the state as it was saved", () =>
  withTempDirectory(async (directory) => {
    const store = await openStore(directory);
    // The values are arbitrary.
    const saved = {
      ...EMPTY_DURABLE_STATE,
      pledge: 7,
      incarnation: 99,
      epoch: 6,
      followed: 6,
      upstream: { id: 2, epoch: 6 },
    };

    await store.update(saved);

    assertEquals(await loadDurableState(directory), saved);
  }));

// `isManaged()` tells whether an agent has managed the data directory before.
const MANAGED_STATES = [
  { name: "is false if the agent has saved nothing of substance", saved: {}, expected: false },
  { name: "is true once the agent has pledged", saved: { pledge: 1 }, expected: true },
  { name: "is true once the agent has a data directory", saved: { incarnation: 5 }, expected: true },
  { name: "is true once the agent has begun to bootstrap", saved: { bootstrapAttempt: 1 }, expected: true },
];

for (const { name, saved, expected } of MANAGED_STATES) {
  Deno.test(`isManaged() ${name}`, () =>
    withTempDirectory(async (directory) => {
      const store = await openStore(directory);

      await store.update(saved);

      assertEquals(await isManaged(directory), expected);
    }));
}

Deno.test("a new store has a long replication password, which its verifier does not reveal", () =>
  withTempDirectory(async (directory) => {
    const { password, verifier } = (await openStore(directory)).password;

    assertGreaterOrEqual(password.length, 32);
    assert(!verifier.includes(password));
  }));

Deno.test("the replication password survives a restart", () =>
  withTempDirectory(async (directory) => {
    const before = await openStore(directory);

    const after = await openStore(directory);

    assertEquals(after.password, before.password);
  }));

Deno.test("only its owner can read the file with the replication password", () =>
  withTempDirectory(async (directory) => {
    await openStore(directory);

    const { mode } = await Deno.stat(join(directory, "replication.json"));

    assertEquals((mode ?? 0) & 0o777, 0o600);
  }));
