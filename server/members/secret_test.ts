import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { applyTo, idleNode } from "../../tests/kits/server/node_kit.ts";
import { loadConfiguration } from "../platform/config/load.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { CLUSTER_SECRET } from "../platform/state/parts.ts";
import { readOwnSecret } from "./secret.ts";

async function configFor(directory: string): Promise<NodeConfig> {
  const loaded = await loadConfiguration({
    args: [
      "--node-id=1",
      `--node-data-dir=${directory}`,
      "--cluster-members=1@127.0.0.1:7400",
      "--cluster-secret-file=",
    ],
    env: {},
    readFile: () => Promise.resolve(null),
  });
  if (!loaded.ok) throw new Error("The configuration is wrong");
  return loaded.config;
}

Deno.test("readOwnSecret() generates a secret for a node that bootstraps alone, and finds it again", async () => {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-secret-" });
  try {
    const config = await configFor(directory);
    const secret = await readOwnSecret(config);
    assertMatch(secret, /^[0-9a-f]{64}$/);
    const { mode } = await Deno.stat(join(directory, "secret"));
    assertEquals((mode ?? 0) & 0o777, 0o600);
    assertEquals(await readOwnSecret(config), secret);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

Deno.test("the secret is the cluster's once it has one, and nobody's during a removal", async () => {
  const { members, node: { machine } } = (await idleNode()).sql.context;
  applyTo(machine, CLUSTER_SECRET, "agreed");
  assertEquals(members.secret(), "agreed");
  applyTo(machine, CLUSTER_SECRET, { block: "a" });
  assert(members.secret().length >= 64);
});

Deno.test("a refused removal brings back the secret only if no other removal runs or has replaced it", async () => {
  const { members, node: { machine } } = (await idleNode()).sql.context;
  const cases = [
    [[{ block: "a" }, { unblock: "a" }], "old"],
    [[{ block: "a" }, { block: "b" }, { unblock: "b" }], null],
    [[{ block: "a" }, { block: "b" }, { unblock: "a" }, { unblock: "b" }], "old"],
    [[{ block: "a" }, { block: "b" }, "new", { unblock: "a" }], "new"],
    [[{ block: "a" }, "new", { block: "b" }, { unblock: "b" }], "new"],
  ] as const;
  for (const [commands, expected] of cases) {
    for (const command of ["old", ...commands]) applyTo(machine, CLUSTER_SECRET, command);
    assertEquals(["old", "new"].find((one) => one === members.secret()) ?? null, expected, JSON.stringify(commands));
  }
});
