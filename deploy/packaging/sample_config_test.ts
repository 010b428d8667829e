import { assert, assertEquals } from "@std/assert";
import { loadConfiguration } from "../../server/platform/config/load.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import { KNOWN_SETTINGS } from "../../server/platform/config/setting_names.ts";
import { sampleConfiguration } from "./sample_config.ts";

/** The content of any other file that the configuration names. */
const SECRET = "a".repeat(64);

/** Loads a configuration file with this text, and the options that every node needs. */
async function load(text: string): Promise<NodeConfig> {
  const loaded = await loadConfiguration({
    args: ["--config=/sample", "--node-id=1", "--cluster-members=1@127.0.0.1:7400"],
    env: {},
    readFile: (path) => Promise.resolve(path === "/sample" ? text : SECRET),
  });
  assert(loaded.ok, JSON.stringify(loaded));
  return loaded.config;
}

Deno.test("the sample configuration has a commented line for every setting", () => {
  const commentedKeys = sampleConfiguration().match(/^#\w+ =/gm);

  assertEquals(commentedKeys, KNOWN_SETTINGS.map(({ definition }) => `#${definition.key} =`));
});

Deno.test("the values in the sample configuration are the defaults", async () => {
  const uncommented = sampleConfiguration().replace(/^#(?=\w+ = )/gm, "");

  assertEquals(await load(uncommented), await load(""));
});
