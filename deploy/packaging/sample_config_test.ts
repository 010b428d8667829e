import { assert, assertEquals } from "@std/assert";
import { loadConfiguration } from "../../server/platform/config/load.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import { KNOWN_SETTINGS } from "../../server/platform/config/setting_names.ts";
import { sampleConfiguration } from "./sample_config.ts";

async function load(text: string): Promise<NodeConfig> {
  const loaded = await loadConfiguration({
    args: ["--config=/sample", "--node-id=1", "--cluster-members=1@127.0.0.1:7400"],
    env: {},
    readFile: (path) => Promise.resolve(path === "/sample" ? text : "a".repeat(64)),
  });
  assert(loaded.ok, JSON.stringify(loaded));
  return loaded.config;
}

Deno.test("the sample configuration has a line for every setting", () => {
  assertEquals(
    sampleConfiguration().match(/^#\w+ =/gm),
    KNOWN_SETTINGS.map(({ definition }) => `#${definition.key} =`),
  );
});

Deno.test("uncommenting the values of the sample configuration changes nothing", async () => {
  const uncommented = sampleConfiguration().replace(/^#(?=\w+ = )/gm, "");
  assertEquals(await load(uncommented), await load(""));
});
