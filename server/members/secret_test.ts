import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { loadConfiguration } from "../platform/config/load.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { currentSecret, readOwnSecret } from "./secret.ts";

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

Deno.test("readOwnSecret() makes a secret for who founds alone, and finds it again", async () => {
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

Deno.test("currentSecret() is the cluster's, the node's own before there is one, and nobody's while it is empty", () => {
  let cluster: string | null = null;
  const current = currentSecret("own", () => cluster);
  const text = (): string => new TextDecoder().decode(current());
  assertEquals(text(), "own");
  cluster = "agreed";
  assertEquals(text(), "agreed");
  cluster = "";
  assert(text().length >= 64);
});
