// Tests how a running node applies its effective settings: its own, overridden by the "shared" ones that the cluster
// stores for all nodes.

import { assertEquals } from "@std/assert";
import type { RaftTuning } from "../../../raft/mod.ts";
import { configFrom, MINIMAL_ARGS } from "../../../tests/kits/server/config/config_kit.ts";
import { EffectiveSettings } from "./applied_settings.ts";

/** It differs from the default, with which Raft is created. So the first `apply()` always retunes Raft. */
const OWN_BATCH_SIZE = 50;

/** A node's effective settings, with a record of each log level and Raft tuning that they apply. */
async function createSettings(): Promise<{ settings: EffectiveSettings; levels: string[]; tunings: RaftTuning[] }> {
  const levels: string[] = [];
  const tunings: RaftTuning[] = [];
  const config = await configFrom({ args: [...MINIMAL_ARGS, `--raft-batch-size=${OWN_BATCH_SIZE}`] });
  const settings = new EffectiveSettings(config, {
    logLevel: { configure: (level) => levels.push(level) },
    raft: { tune: (tuning) => tunings.push(tuning) },
    isRaftRunning: true,
  });
  return { settings, levels, tunings };
}

/** Lets the node see new shared settings. */
function applyShared(settings: EffectiveSettings, shared: Record<string, string> | undefined): void {
  settings.readShared = () => shared;
  settings.apply();
}

const SLOW_ELECTIONS = { "raft.election_timeout": "2s" };

Deno.test("Raft is retuned when a shared Raft setting is set or removed", async () => {
  const { settings, tunings } = await createSettings();
  const defaultMs = 1000;

  applyShared(settings, {});
  applyShared(settings, SLOW_ELECTIONS);
  applyShared(settings, {});

  assertEquals(tunings.map((tuning) => tuning.electionTimeoutMs), [defaultMs, 2000, defaultMs]);
});

Deno.test("Raft is not retuned when another setting changes", async () => {
  const { settings, tunings } = await createSettings();
  applyShared(settings, SLOW_ELECTIONS);
  assertEquals(tunings.length, 1);

  applyShared(settings, { ...SLOW_ELECTIONS, "log.level": "debug" });

  assertEquals(tunings.length, 1);
});

Deno.test("retuning Raft keeps the node's own settings", async () => {
  const { settings, tunings } = await createSettings();

  applyShared(settings, {});
  applyShared(settings, SLOW_ELECTIONS);
  applyShared(settings, {});

  // `maxAppendEntries` is Raft's name for raft.batch_size.
  assertEquals(tunings.map((tuning) => tuning.maxAppendEntries), [OWN_BATCH_SIZE, OWN_BATCH_SIZE, OWN_BATCH_SIZE]);
});

Deno.test("a reloaded log level applies only once the cluster sets none", async () => {
  const { settings, levels } = await createSettings();
  const shared = { "log.level": "error" };
  settings.readShared = () => shared;

  settings.reload(await configFrom({ args: [...MINIMAL_ARGS, "--log-level=debug"] }));
  assertEquals(levels, ["error"]);

  applyShared(settings, undefined);
  assertEquals(levels, ["error", "debug"]);
});
