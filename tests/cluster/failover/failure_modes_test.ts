/**
 * Tests compound failures, and agents that die during a failover. `runScenarios()` runs each scenario as a step under
 * write load, and then checks that no acknowledged row is lost.
 *
 * @module
 */
import { assert } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import {
  CHANGE_TIMEOUT_MS,
  type PgTestScenario,
  runScenarios,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";
import { connectPostgres } from "../../kits/postgres/wire.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

const SCENARIOS: readonly PgTestScenario[] = [
  ["the primary's agent is killed and stays down", async (scenario) => {
    const { primary } = scenario.before;
    await primary.killAgent();

    const next = await untilFailedOver(scenario);
    assert(next.primary !== primary);
    // The guard stops PostgreSQL (R8).
    await primary.stopped();
    primary.restart();
  }],
  ["the primary's agent is frozen and later resumes", async (scenario) => {
    const { primary } = scenario.before;
    primary.agent.freeze();
    try {
      const next = await scenario.cluster.untilWritable(scenario.before.epoch);
      assert(next.primary !== primary);
      // The ledger connects directly, and may choose the old primary until that fences itself. A router never does.
      using client = await connectPostgres({
        address: present(scenario.cluster.routers()[next.primary.id - 1], "its router"),
      });
      await client.query("select pg_logical_emit_message(true, 'test', 'a write')", CHANGE_TIMEOUT_MS);
    } finally {
      primary.thaw();
    }
  }],
  ["two primaries die one after the other", async (scenario) => {
    const { cluster, before } = scenario;
    await before.primary.kill();
    const second = await untilFailedOver(scenario);

    before.primary.restart();
    await cluster.settled();

    await second.primary.kill();
    await untilFailedOver({ ...scenario, before: second });
    second.primary.restart();
  }],
  ["a new primary dies before the old one is back", async (scenario) => {
    const { cluster, before } = scenario;
    await before.primary.kill();
    const second = await cluster.untilWritable(before.epoch);

    second.primary.killPostmaster();
    await untilFailedOver({ ...scenario, before: second });
    before.primary.restart();
  }],
  ["both standbys are frozen for a while", async (scenario) => {
    const { cluster, before } = scenario;
    const standbys = await cluster.standbys();
    const [first] = standbys;
    assert(first);

    for (const standby of standbys) standby.freeze();
    try {
      await untilFenced(before.primary);
    } finally {
      for (const standby of standbys) standby.thaw();
    }
  }],
];

/** Waits for the fence: a primary closes to clients if no standby confirms commits and no leader is known (R28). */
async function untilFenced(node: PgNode): Promise<void> {
  await until(async () => {
    try {
      await node.query("select 1");
      return null;
    } catch {
      return true;
    }
  }, { what: `node ${node.id} rejects connections` });
}

Deno.test("no acknowledged row is lost in compound failures:", (t) =>
  withPgCluster({}, (cluster) => runScenarios(t, cluster, SCENARIOS)));

/** Waits until an epoch after `since` is granted, and returns the winner. */
async function untilGranted(cluster: PgCluster, since: number): Promise<PgNode> {
  return await until(async () => {
    const [record] = await cluster.history();
    return record && record.epoch > since && record.to !== 0 ? cluster.node(record.to) : null;
  }, { what: "an epoch is granted" });
}

/** What the winner logs between its selection and accepting connections. */
const WINNER_LOG_LINES = [
  AGENT.synchronousStandbysSet,
  AGENT.promoted,
  /code=test_commit_confirmed/,
  /code=accepting_connections role=primary/,
];

const WINNER_AGENT_DEATHS: readonly PgTestScenario[] = WINNER_LOG_LINES.map((logLine) => [
  `the winner's agent dies after logging ${logLine}`,
  async (scenario) => {
    const { cluster, before } = scenario;
    const logOffsets = new Map(cluster.nodes.map((node) => [node, node.agent.process().output().length]));

    await before.primary.kill();
    const winner = await untilGranted(cluster, before.epoch);
    await until(() => {
      const output = winner.agent.process().output();
      return logLine.test(output.slice(logOffsets.get(winner))) || null;
    }, { what: `node ${winner.id} logs ${logLine}` });

    await winner.killAgent();
    before.primary.restart();
    winner.restart();
    await untilFailedOver(scenario);
  },
]);

/** Scenarios that kill the agent that decides the failover or follows the winner. */
const OTHER_AGENT_DEATHS: readonly PgTestScenario[] = [
  /code=failover_started|code=primary_change_started/,
  /code=primary_selected/,
  /code=replication_started/,
].map((logLine) => [
  `an agent dies after logging ${logLine}`,
  async (scenario) => {
    const { cluster, before } = scenario;
    const others = cluster.nodes.filter((node) => node !== before.primary);
    const logOffsets = new Map(others.map((node) => [node, node.agent.process().output().length]));

    await before.primary.kill();
    const victim = await until(
      () => others.find((node) => logLine.test(node.agent.process().output().slice(logOffsets.get(node)))) ?? null,
      { what: `a node logs ${logLine}` },
    );

    await victim.killAgent();
    victim.restart();
    before.primary.restart();
    await untilFailedOver(scenario);
  },
]);

Deno.test("no acknowledged row is lost when an agent dies at any stage of a failover:", (t) =>
  withPgCluster({}, (cluster) => runScenarios(t, cluster, [...WINNER_AGENT_DEATHS, ...OTHER_AGENT_DEATHS])));
