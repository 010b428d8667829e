import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { giveToNodes } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { bothStandbys } from "../../kits/postgres/hardship_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** Stops the agent, and sees to it that the next one can't write its guard's file. */
async function stopAndBarGuard({ agent }: PgNode): Promise<void> {
  await agent.terminate();
  await Deno.mkdir(join(agent.directory, "run/guard.takeover.pgraft-new/in-the-way"), { recursive: true });
}

Deno.test("R29: the operator's own pg.old outlasts a clone", () =>
  withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    for (const standby of await cluster.standbys()) {
      const own = `${standby.dataDir}.old`;
      await Deno.mkdir(own);
      await Deno.writeTextFile(join(own, "PG_VERSION"), "13\n");
      await giveToNodes(own);
      await runCtl(cluster, `node reinit ${standby.id} --yes`);
      await untilLogged(standby, AGENT.replacedDataDeleted);
      await standby.agent.terminate();
      assertEquals(await listNames(own), ["PG_VERSION"]);
    }
  }));

Deno.test("a chore that keeps failing is logged once, and the operator's task is done", () =>
  withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    await stopAndBarGuard(primary);
    primary.agent.restart();
    await untilLogged(primary, /guard\.takeover/);
    for (const _ of ["first", "second"]) await runCtl(cluster, `config reload ${primary.id}`);
    assertEquals(primary.agent.process().output().match(/WARN.*guard\.takeover/g)?.length, 1);
  }));

Deno.test("R28: an isolated primary that can't get a guard is fenced all the same", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    const standbys = await bothStandbys(cluster);
    await stopAndBarGuard(primary);
    for (const standby of standbys) await standby.kill();
    primary.agent.restart();
    await untilLogged(primary, /code=rejecting_connections/);
  }));
