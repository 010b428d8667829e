import { assertMatch, assertRejects, assertThrows } from "@std/assert";
import { freePort } from "../../tests/kits/base/ports.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { Node } from "../node.ts";
import { loadConfiguration } from "../platform/config/load.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { checkPortsAvailable } from "./local/ports.ts";

const assertWording = wordingOf(import.meta.url);

async function configOf(others: Readonly<Record<string, string>>): Promise<NodeConfig> {
  const place = (): string => `127.0.0.1:${freePort()}`;
  const raft = place();
  const flags = {
    "node-id": "1",
    "cluster-members": `1@${raft}`,
    "raft-listen": raft,
    "api-listen": place(),
    "router-read-write": place(),
    "router-read-only": place(),
    ...others,
  };
  const loaded = await loadConfiguration({
    args: Object.entries(flags).map(([flag, value]) => `--${flag}=${value}`),
    env: {},
    readFile: () => Promise.resolve(null),
  });
  if (!loaded.ok) throw new Error(JSON.stringify(loaded.errors));
  return loaded.config;
}

Deno.test("a port that is taken is named with its setting", async (t) => {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const place = `127.0.0.1:${listener.addr.port}`;
  try {
    for (const flag of ["api-listen", "router-read-only"]) {
      const config = await configOf({ [flag]: place });
      const { message } = assertThrows(() => checkPortsAvailable(config), Error);
      await assertWording(t, message.replace(place, "ADDRESS"));
    }
  } finally {
    listener.close();
  }
  checkPortsAvailable(await configOf({}));
});

Deno.test("a directory that can't be created is named with its setting", async () => {
  const file = await Deno.makeTempFile({ prefix: "pgraft-place-" });
  try {
    const config = await configOf({ "node-data-dir": file, "postgresql-managed": "false" });
    const { message } = await assertRejects(() => Node.start(config, "1"), Error);
    assertMatch(message, /^Could not use directory ".*pgraft-place-/);
    assertMatch(message, /set data_dir in \[node\] to a directory/);
  } finally {
    await Deno.remove(file);
  }
});

Deno.test("a host for PostgreSQL that this machine lacks is refused before a running server is touched", async () => {
  const config = await configOf({});
  const postgresql = { ...config.postgresql, listen: { host: "192.0.2.77", port: 5432 } };
  assertThrows(() => checkPortsAvailable({ ...config, postgresql }), Error, "Check listen in [postgresql]");
});
