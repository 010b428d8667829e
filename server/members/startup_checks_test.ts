import { assertMatch, assertRejects, assertStringIncludes, assertThrows } from "@std/assert";
import { freePort } from "../../tests/kits/base/ports.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { Node } from "../node.ts";
import { loadConfiguration } from "../platform/config/load.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { checkPortsAvailable } from "./local/ports.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** A node's configuration with free ports, and with the given flags on top. */
async function configOf(overrides: Readonly<Record<string, string>>): Promise<NodeConfig> {
  const freeAddress = (): string => `127.0.0.1:${freePort()}`;
  const raft = freeAddress();
  const flags = {
    "node-id": "1",
    "cluster-members": `1@${raft}`,
    "raft-listen": raft,
    "api-listen": freeAddress(),
    "router-read-write": freeAddress(),
    "router-read-only": freeAddress(),
    ...overrides,
  };
  const loaded = await loadConfiguration({
    args: Object.entries(flags).map(([flag, value]) => `--${flag}=${value}`),
    env: {},
    readFile: () => Promise.resolve(null),
  });
  if (!loaded.ok) throw new Error(JSON.stringify(loaded.errors));
  return loaded.config;
}

Deno.test("checkPortsAvailable() accepts free ports", async () => {
  checkPortsAvailable(await configOf({}));
});

Deno.test("checkPortsAvailable() names the setting of a port that is in use", async (t) => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const usedAddress = `127.0.0.1:${listener.addr.port}`;
  const settingsByFlag = { "api-listen": "listen in [api]", "router-read-only": "read_only in [router]" };

  for (const [flag, setting] of Object.entries(settingsByFlag)) {
    const config = await configOf({ [flag]: usedAddress });

    const { message } = assertThrows(() => checkPortsAvailable(config), Error);

    assertStringIncludes(message, `set ${setting}`);
    await assertWording(t, message.replace(usedAddress, "ADDRESS"));
  }
});

Deno.test("checkPortsAvailable() rejects a PostgreSQL listen address that is not on this host", async () => {
  const config = await configOf({});
  // This address is reserved for documentation, so no host has it.
  const postgresql = { ...config.postgresql, listen: { host: "192.0.2.77", port: 5432 } };

  assertThrows(() => checkPortsAvailable({ ...config, postgresql }), Error, "Check listen in [postgresql]");
});

Deno.test("Node.start() names the setting of a data directory whose path is taken by a file", async () => {
  await using cleanup = new AsyncDisposableStack();
  const file = cleanup.adopt(await Deno.makeTempFile({ prefix: "pgraft-place-" }), (path) => Deno.remove(path));
  const config = await configOf({ "node-data-dir": file, "postgresql-managed": "false" });
  const version = "1";

  const { message } = await assertRejects(() => Node.start(config, version), Error);

  assertMatch(message, /^Could not use directory ".*pgraft-place-/);
  assertMatch(message, /set data_dir in \[node\] to a directory/);
});
