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

Deno.test("what an agent saves comes back, and nothing at first (R12)", async () => {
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

Deno.test("a directory is pgraft's own once an agent has pledged, bootstrapped or cloned there", async () => {
  const cases = [[{}, false], [{ pledge: 1 }, true], [{ incarnation: 5 }, true], [
    { bootstrapAttempt: 1 },
    true,
  ]] as const;
  for (const [patch, expected] of cases) {
    await withDirectory(async (directory) => {
      await (await open(directory)).update(patch);
      assertEquals(await isManaged(directory), expected);
    });
  }
});

Deno.test("a node has one password of its own, in a file that only it can read", async () => {
  await withDirectory(async (directory) => {
    const own = (await open(directory)).password;
    assert(own.password.length >= 32 && !own.verifier.includes(own.password));
    assertEquals((await open(directory)).password, own);
    const { mode } = await Deno.stat(join(directory, "replication.json"));
    assertEquals((mode ?? 0) & 0o777, 0o600);
  });
});
