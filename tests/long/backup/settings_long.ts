import { assertEquals } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  makeTestTarget,
  untilBackups,
  untilRestorable,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { PATIENT_FLAGS } from "../../kits/postgres/scenario_kit.ts";

async function settingsOf(cluster: PgCluster): Promise<Record<string, string>> {
  return JSON.parse(await runCtl(cluster, "config show --json")).cluster;
}

Deno.test("one member's file neither moves the cluster's archive nor shortens its retention", async () => {
  await using target = await makeTestTarget();
  const flags = { ...PATIENT_FLAGS, ...target.flags, "backup-interval": "0", "backup-test-interval": "0" };
  const flagsOf = (id: number) => ({ "backup-keep-for": id === 1 ? "90d" : "1d" });
  await withPgCluster({ size: 1, flags, flagsOf }, async (cluster) => {
    const untilProblem = (pattern: RegExp) =>
      untilBackups(cluster, `health says ${pattern}`, ({ health }) => pattern.test(JSON.stringify(health)));
    await untilBackups(cluster, "the archive has begun", ({ archive }) => archive);
    const node = await cluster.add(2);
    await cluster.settled();
    const { configFile } = node.agent;
    const text = await Deno.readTextFile(configFile);
    const restartWith = async (line: string): Promise<void> => {
      await node.killAgent();
      await Deno.writeTextFile(configFile, text.replace(`target = ${target.path}`, line));
      node.restart();
    };
    await untilBackups(cluster, "both use the target", ({ health }) => health && !/node2/.test(JSON.stringify(health)));
    await restartWith(`target = ${target.root}/mistyped`);
    await untilProblem(/mistyped/);
    await restartWith("");
    const settings = await until(async () => {
      const found = await settingsOf(cluster);
      return "backup.target" in found ? found : null;
    }, { what: "the cluster has taken a target over", timeoutMs: BACKUP_WAIT_MS });
    assertEquals([settings["backup.target"], settings["backup.keep_for"]], [target.path, undefined]);
  });
});

Deno.test("a restored cluster has the former one's settings, but not its target or its timing", async () => {
  await using target = await makeTestTarget();
  await withPgCluster({ size: 1, flags: { ...PATIENT_FLAGS, "backup-key-file": target.keyFile } }, async (cluster) => {
    await runCtl(cluster, "config set router.max_lag=7MB router.max_waiting=77 raft.election_timeout=9s");
    await runCtl(cluster, `backup setup ${target.path} --test-interval 0`);
    await untilRestorable(cluster);
  });
  const line = `pgraft restore --to latest --target ${target.path} --router-max-waiting 5`;
  const flags = { ...PATIENT_FLAGS, "backup-key-file": target.keyFile };
  await withRestoredCluster({ size: 1, flags }, line, async (cluster) => {
    await cluster.settled();
    const shared = Object.entries(await settingsOf(cluster)).filter(([name]) => name.includes("."));
    assertEquals(shared, [["router.max_lag", "7MB"]]);
  });
});
