// Tests the files in which an agent keeps its state across restarts. Pledges and incarnations are defined in the
// glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { EMPTY_DURABLE_STATE } from "../../policy/mod.ts";
import { localMachine } from "./machine.ts";
import { isManaged, loadDurableState, Store } from "./stores.ts";

function open(directory: string): Promise<Store> {
  return Store.open(localMachine(directory));
}

async function withDirectory(run: (directory: string) => Promise<void>): Promise<void> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-agent-" });
  try {
    await run(directory);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

Deno.test("the agent's durable state is empty at first, and is read back as saved (R12)", async () => {
  await withDirectory(async (directory) => {
    assertEquals(await loadDurableState(directory), EMPTY_DURABLE_STATE);

    const saved = {
      ...EMPTY_DURABLE_STATE,
      pledge: 7,
      incarnation: 99,
      epoch: 6,
      followed: 6,
      upstream: { id: 2, epoch: 6 },
    };
    await (await open(directory)).update(saved);

    assertEquals(await loadDurableState(directory), saved);
  });
});

Deno.test("isManaged() is true once an agent has pledged, bootstrapped or cloned in the directory", async () => {
  const cases = [
    [{}, false],
    [{ pledge: 1 }, true],
    [{ incarnation: 5 }, true],
    [{ bootstrapAttempt: 1 }, true],
  ] as const;

  for (const [patch, expected] of cases) {
    await withDirectory(async (directory) => {
      await (await open(directory)).update(patch);
      assertEquals(await isManaged(directory), expected);
    });
  }
});

Deno.test("a node keeps its replication password in a file that only its owner can read", async () => {
  await withDirectory(async (directory) => {
    const credentials = (await open(directory)).password;
    assert(credentials.password.length >= 32 && !credentials.verifier.includes(credentials.password));
    assertEquals((await open(directory)).password, credentials);

    const { mode } = await Deno.stat(join(directory, "replication.json"));
    assertEquals((mode ?? 0) & 0o777, 0o600);
  });
});
