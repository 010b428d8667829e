/**
 * Tests the agent's housekeeping: deleting replaced data, and starting the guard, which is the process that stops a
 * primary whose agent has died.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { chownToNodeUser } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { bothStandbys } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** Stops the agent, and puts a directory in the way of the file that the next agent writes for its guard. */
async function stopAgentAndBlockGuard({ agent }: PgNode): Promise<void> {
  await agent.terminate();
  await Deno.mkdir(join(agent.directory, "run/guard.takeover.pgraft-new/in-the-way"), { recursive: true });
}

Deno.test("R29: a clone does not delete a pg.old directory that the operator created", () =>
  withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    for (const standby of await cluster.standbys()) {
      const operatorDirectory = `${standby.dataDir}.old`;
      await Deno.mkdir(operatorDirectory);
      await Deno.writeTextFile(join(operatorDirectory, "PG_VERSION"), "13\n");
      await chownToNodeUser(operatorDirectory);

      await runCtl(cluster, `node reinit ${standby.id} --yes`);
      await untilLogged(standby, AGENT.replacedDataDeleted);
      await standby.agent.terminate();

      assertEquals(await listNames(operatorDirectory), ["PG_VERSION"]);
    }
  }));

Deno.test("a housekeeping task that keeps failing is logged once, and does not block a reload", () =>
  withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    await stopAgentAndBlockGuard(primary);
    primary.agent.restart();
    await untilLogged(primary, /guard\.takeover/);

    for (const _ of ["first", "second"]) await runCtl(cluster, `config reload ${primary.id}`);

    assertEquals(primary.agent.process().output().match(/WARN.*guard\.takeover/g)?.length, 1);
  }));

Deno.test("R28: an isolated primary is fenced even if its guard cannot be started", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    const standbys = await bothStandbys(cluster);

    await stopAgentAndBlockGuard(primary);
    for (const standby of standbys) await standby.kill();
    primary.agent.restart();

    await untilLogged(primary, /code=rejecting_connections/);
  }));
