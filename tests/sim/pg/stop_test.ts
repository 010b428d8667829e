/**
 * Tests stops that race with the steps of an agent, the part of pgraft that manages a node's PostgreSQL. They run in
 * the deterministic simulator, so times are simulated milliseconds.
 *
 * Rule R8 in docs/internals/rules.md: an agent that stops on purpose leaves PostgreSQL running, unless a change of
 * primary has ended its term as the primary.
 *
 * @module
 */
import { assert } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { appliedSimState, type SimPgNode } from "./node.ts";
import { createScenarioCluster, type ScenarioCluster } from "./scenario_cluster.ts";
import { killServer } from "./server.ts";

/** The limit for each wait, which no passing test reaches. */
const WAIT_LIMIT_MS = 10_000;

/** Starts a primary and two standbys. The seed is arbitrary, unless a test says otherwise. */
function startCluster({ seed }: { seed: number }): Promise<ScenarioCluster> {
  const trace = null;
  return createScenarioCluster(seed, { data: 3, witness: false }, trace);
}

function runsPostgres(node: SimPgNode): boolean {
  return node.proc !== null;
}

/** Stops a node's agent without asking it to stop PostgreSQL, and gives it three seconds to finish its step. */
async function stopAgent(cluster: ScenarioCluster, node: SimPgNode): Promise<void> {
  const stopped = present(node.agent?.running, "a running agent").stop("keep");
  await cluster.wait(3000);
  await stopped;
}

Deno.test("an agent that is stopped while it inspects a dead server does not restart it", async () => {
  const cluster = await startCluster({ seed: 1 });
  const standby = present(cluster.standbys()[0], "a standby");
  killServer(cluster.sim, standby);
  // The agent's next step inspects the server. The wait is long enough for that to begin, but not to end.
  present(standby.agent?.running, "a running agent").wake();
  await cluster.wait(0.05);

  await stopAgent(cluster, standby);

  assert(!runsPostgres(standby));
});

Deno.test("an agent that is stopped during a switchover does not leave the old primary running", async () => {
  // With this seed, the stop comes before the agent's step that stops PostgreSQL.
  const cluster = await startCluster({ seed: 8 });
  const primary = cluster.primary();
  const agent = present(primary.agent, "its agent");
  cluster.propose({ type: "switchover", epoch: cluster.openEpoch(), target: null });
  // "sealing" is the phase of a switchover in which the old primary must stop writing.
  const knowsOfSwitchover = (): boolean => appliedSimState(cluster.sim, agent).phase.kind === "sealing";
  await cluster.until("the agent knows of the switchover", knowsOfSwitchover);

  await stopAgent(cluster, primary);

  assert(!runsPostgres(primary));
});

/** Asks a node to keep PostgreSQL stopped, as an operator does, and waits until the node reports that it is. */
async function stopForMaintenance(cluster: ScenarioCluster, { id }: SimPgNode): Promise<void> {
  const { reports } = present(cluster.primary().agent, "the primary's agent");
  cluster.propose({ type: "maintenance", id, maintenance: true, stopped: true });
  const isConfirmed = (): boolean => reports.observations().get(id)?.report?.trouble?.kind === "kept_stopped";
  await cluster.until("the stop is confirmed", isConfirmed, WAIT_LIMIT_MS);
}

/** Whether PostgreSQL runs on a node at any moment of the next `durationMs`. */
async function runsPostgresWithin(cluster: ScenarioCluster, node: SimPgNode, durationMs: number): Promise<boolean> {
  const { world } = cluster.sim;
  const endMs = world.nowMs + durationMs;
  await cluster.until(
    "PostgreSQL runs, or the time is up",
    () => runsPostgres(node) || world.nowMs >= endMs,
    WAIT_LIMIT_MS,
  );
  return runsPostgres(node);
}

Deno.test("an operator's stop is not confirmed while PostgreSQL is about to start", async () => {
  const cluster = await startCluster({ seed: 1 });
  const standby = present(cluster.standbys()[0], "a standby");
  // The agent restarts the killed server, whose process takes three seconds to appear.
  standby.spawnDelayMs = 3000;
  killServer(cluster.sim, standby);
  await cluster.wait(standby.spawnDelayMs / 2);

  await stopForMaintenance(cluster, standby);

  // A premature confirmation would be followed by the delayed start.
  const hasStarted = await runsPostgresWithin(cluster, standby, standby.spawnDelayMs);
  assert(!hasStarted);
});
