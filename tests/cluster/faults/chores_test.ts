/**
 * Tests the agent's housekeeping: deleting the data that a clone has replaced, and starting the guard, which is the
 * process that stops a primary whose agent has died.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. A cluster has three nodes unless `size` says otherwise. A witness is an extra
 * node that only votes in Raft. `LONG_TIMEOUT_FLAGS` keeps a busy machine from causing a failover. The rules that
 * comments cite are in docs/internals/rules.md.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { chownToNodeUser } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { bothStandbys } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import { testSteps } from "../ordered_steps.ts";

/** Stops the agent, and puts a directory in the way of the file that the next agent writes for its guard. */
async function stopAgentAndBlockGuard({ agent }: PgNode): Promise<void> {
  await agent.terminate();
  await Deno.mkdir(join(agent.directory, "run/guard.takeover.pgraft-new/in-the-way"), { recursive: true });
}

/** Creates what an operator might keep after an upgrade: "pg.old" beside the data directory "pg". */
async function createOperatorDirectory({ dataDir }: PgNode): Promise<string> {
  const directory = `${dataDir}.old`;
  await Deno.mkdir(directory);
  await Deno.writeTextFile(join(directory, "PG_VERSION"), "13\n");
  await chownToNodeUser(directory);
  return directory;
}

// Rule R29: a clone keeps the data that it replaces until it streams, and then deletes it.
Deno.test("a clone does not delete a pg.old directory that the operator created", () =>
  withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const standby = present((await cluster.standbys())[0], "a standby");
    const operatorDirectory = await createOperatorDirectory(standby);

    // `pgraft ctl node reinit` clones the node anew. runCtl() fails unless the command succeeds.
    await runCtl(cluster, `node reinit ${standby.id} --yes`);
    await untilLogged(standby, AGENT.replacedDataDeleted);
    // Once the agent has exited, no deletion is still in progress.
    await standby.agent.terminate();

    assertEquals(await listNames(operatorDirectory), ["PG_VERSION"]);
  }));

testSteps("a housekeeping task that keeps failing", { size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster, step) => {
  const { primary } = await cluster.settled();
  await stopAgentAndBlockGuard(primary);
  primary.agent.restart();
  // The failing task is the start of the guard. Its warning names the blocked file.
  await untilLogged(primary, /guard\.takeover/);

  await step("does not block repeated reloads", async () => {
    await runCtl(cluster, `config reload ${primary.id}`);
    await runCtl(cluster, `config reload ${primary.id}`);
  });

  await step("is logged only once", () => {
    const warnings = primary.agent.process().output().match(/WARN.*guard\.takeover/g);

    assertEquals(warnings?.length, 1);
  });
});

// Rule R28: a primary that has neither a Raft leader nor a standby that confirms commits fences itself.
Deno.test("a primary that has lost both standbys rejects connections even if its guard cannot start", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    const standbys = await bothStandbys(cluster);
    await stopAgentAndBlockGuard(primary);
    for (const standby of standbys) await standby.kill();

    primary.agent.restart();

    await untilLogged(primary, /code=rejecting_connections/);
  }));
