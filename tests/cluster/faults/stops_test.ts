/**
 * Tests that a hung process does not make a command or a shutdown hang, and how the primary of an asynchronous cluster
 * is replaced when it stops.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. An epoch is the term of one primary:
 * `untilWritable(epoch)` waits for the primary of a later one. `runCtl()` runs `pgraft ctl` and expects success, while
 * `tryCtl()` returns any outcome. `LONG_TIMEOUT_FLAGS` keeps a busy machine from causing a failover.
 *
 * Rule R30 in docs/internals/rules.md: an asynchronous primary acknowledges commits alone, so only its own agent can
 * tell whether a standby has them all.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { present, removeIfExists } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { localCommandOf } from "../../kits/nodes/recover_kit.ts";
import { untilFinding, valueOn } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, type PrimaryEpoch, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { runTool } from "../../kits/programs.ts";

/** Longer than the agent's own limit for a shutdown. */
const EXIT_TIMEOUT_MS = 45_000;

/** Runs a function while a process is stopped with SIGSTOP. */
async function whileFrozen<T>(pid: number, run: () => Promise<T>): Promise<T> {
  Deno.kill(pid, "SIGSTOP");
  try {
    return await run();
  } finally {
    Deno.kill(pid, "SIGCONT");
  }
}

/** Restarts an agent with a FIFO in place of a file that it reads. With no writer, that read blocks forever. */
async function restartWithHangingRead({ agent }: PgNode): Promise<void> {
  await agent.terminate();
  const path = join(agent.directory, "webhook.json");
  await removeIfExists(path);
  await runTool(["mkfifo", "-m", "666", path]);
  agent.restart();
  await agent.ready();
}

Deno.test("config reload fails if the postmaster does not respond", () =>
  withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    const postmaster = present(primary.postmaster(), "a postmaster");

    const { code, out, err } = await whileFrozen(postmaster, () => tryCtl(cluster, `config reload ${primary.id}`));

    assertEquals(code, 1, out + err);
  }));

Deno.test("an agent's shutdown times out if a read in its directory hangs", () =>
  withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    await restartWithHangingRead(primary);

    const exitCode = await primary.agent.terminate(EXIT_TIMEOUT_MS);

    assertEquals(exitCode, 1);
    assertMatch(primary.agent.process().output(), /Shutdown timed out after/);
  }));

/**
 * A primary, an asynchronous standby, and a witness that only votes in Raft. The standby takes over automatically only
 * if the old primary's agent reports where its WAL ends, because it might otherwise lack commits.
 */
const ASYNCHRONOUS_CLUSTER = {
  size: 2,
  witness: true,
  flags: { "cluster-synchronous-mode": "off", "raft-election-timeout": "2s" },
  // The usual wait is for synchronous standbys, so the tests call untilStreaming() instead.
  settle: false,
};

async function untilStreaming(cluster: PgCluster): Promise<PrimaryEpoch> {
  await until(async () => (await cluster.view()).members.some(({ state }) => state === "streaming") || null, {
    what: "the standby streams",
  });
  return await cluster.untilWritable();
}

async function untilDisconnected(standby: PgNode): Promise<void> {
  await until(async () => assertEquals(await valueOn(standby, "show primary_conninfo"), ""), {
    what: "the standby has stopped streaming",
  });
}

Deno.test("an asynchronous standby takes over from a primary that is slow to shut down", () =>
  withPgCluster(ASYNCHRONOUS_CLUSTER, async (cluster) => {
    const { primary, epoch } = await untilStreaming(cluster);
    const runPgraft = await localCommandOf(primary.agent);
    using session = await primary.connect();
    const backend = Number((await session.query("select pg_backend_pid()")).rows[0]?.[0]);
    const standby = present((await cluster.standbys())[0], "a standby");

    // The shutdown waits for the frozen backend. The agent must outlast it, to report the end of its WAL.
    await Promise.all([whileFrozen(backend, () => untilDisconnected(standby)), runPgraft("stop --postgres")]);

    const after = await cluster.untilWritable(epoch);
    assertEquals(after.primary, standby);
  }));

Deno.test("an asynchronous primary that has lost its disk is replaced by a forced failover", () =>
  withPgCluster(ASYNCHRONOUS_CLUSTER, async (cluster) => {
    const { primary, epoch } = await untilStreaming(cluster);
    // Without pg_control, the agent cannot tell where its WAL ends.
    await Deno.remove(join(primary.dataDir, "global/pg_control"));
    primary.killPostmaster();
    // With this code, the cluster explains why it does not fail over by itself.
    await untilFinding(cluster, /^commits_may_be_missing$/);

    await runCtl(cluster, "failover --allow-data-loss --yes");

    await cluster.untilWritable(epoch);
  }));
