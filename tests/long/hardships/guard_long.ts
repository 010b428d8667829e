import { assert, assertEquals, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { commandLineOf, processesNaming } from "../../kits/postgres/processes.ts";
import { CHANGE_TIMEOUT_MS, LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";

Deno.test("R8: the guard stops a primary whose node has ended because it can't write its Raft log", () =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const [standby] = await cluster.standbys();
    assert(standby);
    await cluster.lead(standby.agent);
    await Deno.chmod(join(primary.agent.directory, "raft"), 0o500);
    await until(async () => {
      await standby.agent.client.put("filler", "x".repeat(500_000));
      return primary.agent.process().status();
    }, { what: "the log needs a new file, and the node ends", timeoutMs: CHANGE_TIMEOUT_MS, longestPauseMs: 1 });
    assertEquals(primary.agent.process().status()?.code, 1);

    await cluster.opened(epoch, CHANGE_TIMEOUT_MS);
    await primary.stopped();
  }));

Deno.test("R30: the guard lets a healthy primary run in mode off just after election_timeout was lowered", () =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    await runCtl(cluster, "config set raft.election_timeout=300s");
    // The agent's timer takes the new interval at its next tick.
    await primary.query("select pg_sleep(1)");
    await runCtl(cluster, "config set raft.election_timeout=3s");
    await runCtl(cluster, "config set synchronous_mode=off");
    const expectsBeats = (pid: number): boolean => commandLineOf(pid).split(" ").includes("0.75");
    await until(() => processesNaming(primary.dataDir).some(expectsBeats) || null, { what: "a guard expects beats" });
    // The guard acts after one and a half election timeouts without a heartbeat.
    await primary.query("select pg_sleep(6)", CHANGE_TIMEOUT_MS);
    assertNotMatch(primary.serverLog(), /immediate shutdown/);
  }));
