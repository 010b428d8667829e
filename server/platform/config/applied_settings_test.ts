import { assertEquals } from "@std/assert";
import type { RaftTuning } from "../../../raft/mod.ts";
import { configFrom, MINIMAL_ARGS } from "../../../tests/kits/server/config/config_kit.ts";
import { EffectiveSettings } from "./applied_settings.ts";

async function bench(): Promise<{ settings: EffectiveSettings; levels: string[]; tunings: RaftTuning[] }> {
  const levels: string[] = [];
  const tunings: RaftTuning[] = [];
  const settings = new EffectiveSettings(await configFrom({ args: [...MINIMAL_ARGS, "--raft-batch-size=50"] }), {
    logLevel: { configure: (level) => levels.push(level) },
    raft: { tune: (tuning) => tunings.push(tuning) },
    isRaftRunning: true,
  });
  return { settings, levels, tunings };
}

Deno.test("Raft gets the file's settings, then the cluster's, and nothing when another setting changes", async () => {
  const { settings, tunings } = await bench();
  const slow = { "raft.election_timeout": "2s" };
  for (const shared of [{}, slow, { ...slow, "log.level": "debug" }, {}]) {
    settings.readShared = () => shared;
    settings.apply();
  }
  assertEquals(tunings.map((one) => [one.electionTimeoutMs, one.maxAppendEntries]), [[1000, 50], [2000, 50], [
    1000,
    50,
  ]]);
});

Deno.test("the log level of a file that is read again counts only while the cluster sets none", async () => {
  const { settings, levels } = await bench();
  const shared = { "log.level": "error" };
  settings.readShared = () => shared;
  settings.reload(await configFrom({ args: [...MINIMAL_ARGS, "--log-level=debug"] }));
  settings.readShared = () => undefined;
  settings.apply();
  assertEquals(levels, ["error", "debug"]);
});
