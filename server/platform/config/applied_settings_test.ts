import { assertEquals } from "@std/assert";
import type { RaftTuning } from "../../../raft/mod.ts";
import { configFrom, MINIMAL_ARGS } from "../../../tests/kits/server/config/config_kit.ts";
import { EffectiveSettings } from "./applied_settings.ts";

/** A node's effective settings, with a record of each log level and Raft tuning that they apply. */
async function createSettings(): Promise<{ settings: EffectiveSettings; levels: string[]; tunings: RaftTuning[] }> {
  const levels: string[] = [];
  const tunings: RaftTuning[] = [];
  const settings = new EffectiveSettings(await configFrom({ args: [...MINIMAL_ARGS, "--raft-batch-size=50"] }), {
    logLevel: { configure: (level) => levels.push(level) },
    raft: { tune: (tuning) => tunings.push(tuning) },
    isRaftRunning: true,
  });
  return { settings, levels, tunings };
}

Deno.test("Raft is retuned only when one of its own settings changes", async () => {
  const { settings, tunings } = await createSettings();
  const slow = { "raft.election_timeout": "2s" };

  for (const shared of [{}, slow, { ...slow, "log.level": "debug" }, {}]) {
    settings.readShared = () => shared;
    settings.apply();
  }

  // Adding log.level causes no tuning, and the node's own batch size stays throughout.
  assertEquals(tunings.map((tuning) => tuning.electionTimeoutMs), [1000, 2000, 1000]);
  assertEquals(tunings.map((tuning) => tuning.maxAppendEntries), [50, 50, 50]);
});

Deno.test("the log level of a reloaded file applies only while the cluster sets none", async () => {
  const { settings, levels } = await createSettings();
  const shared = { "log.level": "error" };
  settings.readShared = () => shared;

  settings.reload(await configFrom({ args: [...MINIMAL_ARGS, "--log-level=debug"] }));
  settings.readShared = () => undefined;
  settings.apply();

  assertEquals(levels, ["error", "debug"]);
});
