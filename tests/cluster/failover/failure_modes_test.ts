/**
 * Tests compound failures, and agents that die during a failover. An agent is a node's pgraft process.
 *
 * `runScenarios()` runs each scenario as a step while clients write, and then checks that no acknowledged row is lost.
 * The scenarios share a cluster, so each leaves all nodes running. `scenario.before` has the primary and the epoch
 * before the fault. An epoch is the term of one primary. A failover selects the node to promote, its winner.
 * `untilWritable(epoch)` waits for the primary of a later epoch, and `untilFailedOver()` also until that acknowledges
 * rows. The rules that comments cite are in docs/internals/rules.md.
 *
 * @module
 */
import { assertEquals, assertNotEquals, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import {
  CHANGE_TIMEOUT_MS,
  type FaultUnderLoad,
  type PgTestScenario,
  runScenarios,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";
import { connectPostgres } from "../../kits/postgres/wire.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** Commits through a node's router, which unlike a direct connection never chooses a former primary. */
async function writeThroughRouter(cluster: PgCluster, node: PgNode): Promise<void> {
  using client = await connectPostgres({ address: present(cluster.routers()[node.id - 1], "its router") });
  await client.query("select pg_logical_emit_message(true, 'test', 'a write')", CHANGE_TIMEOUT_MS);
}

async function untilRejectsQueries(node: PgNode): Promise<void> {
  await until(() => assertRejects(() => node.query("select 1")), { what: `node ${node.id} rejects connections` });
}

const COMPOUND_FAILURES: readonly PgTestScenario[] = [
  ["the primary's agent is killed and stays down", async (scenario) => {
    const { primary } = scenario.before;

    await primary.killAgent();
    const next = await untilFailedOver(scenario);

    assertNotEquals(next.primary.id, primary.id);
    // A watchdog process stops PostgreSQL when its agent is gone (rule R8).
    await primary.stopped();
    primary.restart();
  }],
  ["the primary's agent is frozen and later resumes", async ({ cluster, before }) => {
    before.primary.agent.freeze();
    try {
      const next = await cluster.untilWritable(before.epoch);

      assertNotEquals(next.primary.id, before.primary.id);
      // The writing clients connect directly, and may choose the old primary until that fences itself.
      await writeThroughRouter(cluster, next.primary);
    } finally {
      before.primary.thaw();
    }
  }],
  ["two primaries die one after the other", async (scenario) => {
    const { cluster, before: first } = scenario;

    await first.primary.kill();
    const second = await untilFailedOver(scenario);
    first.primary.restart();
    await cluster.settled();

    await second.primary.kill();
    await untilFailedOver({ ...scenario, before: second });
    second.primary.restart();
  }],
  ["a new primary dies before the old one is back", async (scenario) => {
    const { cluster, before: first } = scenario;

    await first.primary.kill();
    const second = await cluster.untilWritable(first.epoch);

    second.primary.killPostmaster();
    await untilFailedOver({ ...scenario, before: second });
    first.primary.restart();
  }],
  ["both standbys are frozen until the primary fences itself", async ({ cluster, before }) => {
    const standbys = await cluster.standbys();
    assertEquals(standbys.length, 2);

    for (const standby of standbys) standby.freeze();
    try {
      // A primary rejects clients if no standby confirms commits and no Raft leader is known (rule R28).
      await untilRejectsQueries(before.primary);
    } finally {
      for (const standby of standbys) standby.thaw();
    }
  }],
];

Deno.test("no acknowledged row is lost in compound failures:", async (t) => {
  await withPgCluster({}, (cluster) => runScenarios(t, cluster, COMPOUND_FAILURES));
});

/** Returns a function that gives what a node's agent has logged since this call. */
function watchLogs(nodes: readonly PgNode[]): (node: PgNode) => string {
  const offsets = new Map(nodes.map((node) => [node, node.agent.process().output().length]));
  return (node) => node.agent.process().output().slice(offsets.get(node));
}

/** Waits until a failover after this epoch has selected its winner, and returns that node. */
async function untilWinnerSelected(cluster: PgCluster, sinceEpoch: number): Promise<PgNode> {
  return await until(async () => {
    const [newestChange] = await cluster.history();
    // `to` is the winner's ID, or 0 until there is one.
    const isSelected = newestChange && newestChange.epoch > sinceEpoch && newestChange.to !== 0;
    return isSelected ? cluster.node(newestChange.to) : null;
  }, { what: "a winner is selected" });
}

/** Returns a scenario that kills the primary, and then the winner's agent as soon as that logs the line. */
function killWinnerAgentAfter(logLine: RegExp): (scenario: FaultUnderLoad) => Promise<void> {
  return async (scenario) => {
    const { cluster, before } = scenario;
    const newLogOf = watchLogs(cluster.nodes);
    await before.primary.kill();
    const winner = await untilWinnerSelected(cluster, before.epoch);
    await until(() => logLine.exec(newLogOf(winner)), { what: `node ${winner.id} logs ${logLine}` });

    await winner.killAgent();
    before.primary.restart();
    winner.restart();

    await untilFailedOver(scenario);
  };
}

/** Returns a scenario that kills the primary, and then whichever agent first logs the line. */
function killAnyAgentAfter(logLine: RegExp): (scenario: FaultUnderLoad) => Promise<void> {
  return async (scenario) => {
    const { cluster, before } = scenario;
    const survivors = cluster.nodes.filter((node) => node !== before.primary);
    const newLogOf = watchLogs(survivors);
    await before.primary.kill();
    const victim = await until(() => survivors.find((node) => logLine.test(newLogOf(node))) ?? null, {
      what: `a node logs ${logLine}`,
    });

    await victim.killAgent();
    victim.restart();
    before.primary.restart();

    await untilFailedOver(scenario);
  };
}

const AGENT_DEATHS: readonly PgTestScenario[] = [
  ["the winner's, after it has set its synchronous standbys", killWinnerAgentAfter(AGENT.synchronousStandbysSet)],
  ["the winner's, after the promotion", killWinnerAgentAfter(AGENT.promoted)],
  ["the winner's, after a standby has confirmed a commit", killWinnerAgentAfter(/code=test_commit_confirmed/)],
  ["the winner's, once it accepts connections", killWinnerAgentAfter(/code=accepting_connections role=primary/)],
  ["the one that has started the failover", killAnyAgentAfter(/code=failover_started|code=primary_change_started/)],
  ["the one that has selected the winner", killAnyAgentAfter(/code=primary_selected/)],
  ["a standby's, once it follows the winner", killAnyAgentAfter(/code=replication_started/)],
];

Deno.test("no acknowledged row is lost when an agent dies during a failover:", async (t) => {
  await withPgCluster({}, (cluster) => runScenarios(t, cluster, AGENT_DEATHS));
});
