import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { present, removeIfExists } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { localCommandOf } from "../../kits/nodes/recover_kit.ts";
import { untilFinding, valueOn } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PrimaryEpoch, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { runTool } from "../../kits/programs.ts";

Deno.test("config reload fails if the postmaster does not respond", () =>
  withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    const pid = present(primary.postmaster(), "a postmaster");

    Deno.kill(pid, "SIGSTOP");
    const { code, out, err } = await tryCtl(cluster, `config reload ${primary.id}`).finally(() =>
      Deno.kill(pid, "SIGCONT")
    );

    assertEquals(code, 1, out + err);
  }));

Deno.test("a node's shutdown times out if a read in its directory hangs", () =>
  withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    const { agent } = primary;
    await agent.terminate();

    // Reading a FIFO that has no writer blocks forever.
    const path = join(agent.directory, "webhook.json");
    await removeIfExists(path);
    await runTool(["mkfifo", "-m", "666", path]);
    agent.restart();
    await agent.ready();

    const exitCode = await agent.terminate(45_000);

    assertEquals(exitCode, 1);
    assertMatch(agent.process().output(), /Shutdown timed out after/);
  }));

/** Asynchronous replication, in which a failover may lose commits. */
const ASYNCHRONOUS_CLUSTER = {
  size: 2,
  witness: true,
  flags: { "cluster-synchronous-mode": "off", "raft-election-timeout": "2s" },
  settle: false,
};

async function untilStreaming(cluster: PgCluster): Promise<PrimaryEpoch> {
  await until(async () => (await cluster.view()).members.some(({ state }) => state === "streaming") || null, {
    what: "the standby streams",
  });
  return await cluster.untilWritable();
}

Deno.test("R30: in mode off, a stopping primary's node waits for the seal, so that a standby can take over", () =>
  withPgCluster(ASYNCHRONOUS_CLUSTER, async (cluster) => {
    const { primary, epoch } = await untilStreaming(cluster);
    const run = await localCommandOf(primary.agent);
    using session = await primary.connect();
    const pid = Number((await session.query("select pg_backend_pid()")).rows[0]?.[0]);
    const standby = present((await cluster.standbys())[0], "a standby");

    // The shutdown waits for this session, which delays the seal.
    Deno.kill(pid, "SIGSTOP");
    const stopping = run("stop --postgres");
    await until(async () => await valueOn(standby, "show primary_conninfo") === "" || null, {
      what: "the standby has stopped streaming",
    })
      .finally(() => Deno.kill(pid, "SIGCONT"));
    await stopping;

    assertEquals((await cluster.untilWritable(epoch)).primary, standby);
  }));

Deno.test("R30: in mode off, a primary that has lost its disk is replaced by a forced failover", () =>
  withPgCluster(ASYNCHRONOUS_CLUSTER, async (cluster) => {
    const { primary, epoch } = await untilStreaming(cluster);

    await Deno.remove(join(primary.dataDir, "global/pg_control"));
    primary.killPostmaster();
    await untilFinding(cluster, /^commits_may_be_missing$/);

    await runCtl(cluster, "failover --allow-data-loss --yes");
    await cluster.untilWritable(epoch);
  }));
