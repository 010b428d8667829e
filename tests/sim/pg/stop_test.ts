/**
 * Tests stops that race with the agent's own steps, in the deterministic simulator. The first argument of
 * `createScenarioCluster()` is the seed, times are simulated milliseconds, and `proc` is a node's PostgreSQL process.
 * `stop("keep")` stops an agent without asking it to stop PostgreSQL.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { appliedSimState } from "./node.ts";
import { createScenarioCluster } from "./scenario_cluster.ts";
import { killServer } from "./server.ts";

Deno.test("an agent that is stopped during an observation does not start PostgreSQL afterwards", async () => {
  const cluster = await createScenarioCluster(1, { data: 3, witness: false }, null);
  const standby = present(cluster.standbys()[0], "a standby");
  const agent = present(standby.agent?.running, "its agent");

  // The agent begins to inspect the dead server, and would restart it next.
  killServer(cluster.sim, standby);
  agent.wake();
  await cluster.wait(0.05);

  const stopped = agent.stop("keep");
  await cluster.wait(3000);
  await stopped;
  assertEquals(standby.proc === null, true);
});

Deno.test("an agent that is stopped during a switchover does not leave the old primary running (R8)", async () => {
  // With this seed, the stop comes before the agent's step that stops PostgreSQL.
  const cluster = await createScenarioCluster(8, { data: 3, witness: false }, null);
  const primary = cluster.primary();
  const agent = present(primary.agent, "its agent");

  cluster.propose({ type: "switchover", epoch: cluster.openEpoch(), target: null });
  await cluster.until(
    "the agent knows of the switchover",
    () => appliedSimState(cluster.sim, agent).phase.kind === "sealing",
  );

  const stopped = present(agent.running, "a running agent").stop("keep");
  await cluster.wait(3000);
  await stopped;
  assertEquals(primary.proc === null, true);
});

Deno.test("an operator's stop is not confirmed while PostgreSQL is about to start", async () => {
  const cluster = await createScenarioCluster(1, { data: 3, witness: false }, null);
  const standby = present(cluster.standbys()[0], "a standby");
  const { reports } = present(cluster.primary().agent, "the primary's agent");

  // The agent restarts the killed server, whose process takes three seconds to appear.
  standby.spawnDelayMs = 3000;
  killServer(cluster.sim, standby);
  await cluster.wait(1500);

  cluster.propose({ type: "maintenance", id: standby.id, maintenance: true, stopped: true });
  const isConfirmed = (): boolean => reports.observations().get(standby.id)?.report?.trouble?.kind === "kept_stopped";
  await cluster.until("the stop is confirmed", isConfirmed, 10_000);

  // No postmaster may appear after the confirmation.
  const endMs = cluster.sim.world.nowMs + standby.spawnDelayMs;
  await cluster.until("a postmaster appears", () => standby.proc !== null || cluster.sim.world.nowMs >= endMs, 10_000);
  assertEquals(standby.proc === null, true);
});
