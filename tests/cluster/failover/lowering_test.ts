/**
 * Tests lowering `max_connections`, which may not be lower on a hot standby than on its primary. The winner of the
 * switchover therefore restarts without hot standby before its promotion, and is killed at each stage of that.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import {
  type FaultUnderLoad,
  type PgTestScenario,
  post,
  runScenarios,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** The initial `max_connections`. Each scenario lowers it by ten. */
const INITIAL_CONNECTIONS = 150;

/** Lowers `max_connections`, which standbys must match, and starts the switchover that applies it. */
async function lowerAndSwitchOver(
  { before: { primary } }: FaultUnderLoad,
  connections: number,
): Promise<() => Promise<unknown>> {
  const parameters = { max_connections: connections };
  const answer = await post(primary, "/v1/config", { parameters });
  assert(answer.kind === "ok", JSON.stringify(answer));
  const switchover = post(primary, "/v1/switchover", {});
  return () => switchover;
}

async function connectionsOf(node: PgNode): Promise<number> {
  const { rows } = await node.queryLocally("show max_connections");
  return Number(rows[0]?.[0]);
}

/** Returns whether the server runs with `hot_standby=off`, be it before, during or after its promotion. */
function runsWithoutHotStandby(node: PgNode): boolean {
  const pid = node.postmaster();
  if (pid === null) return false;
  return Deno.readTextFileSync(`/proc/${pid}/cmdline`).includes("hot_standby=off");
}

function outputOf({ agent }: PgNode): string {
  return agent.process().output();
}

/** The points at which to kill the winner, detected from its log or its postmaster's arguments. */
const MOMENTS: readonly (readonly [string, (node: PgNode, log: string) => boolean])[] = [
  ["stops", (_, log) => log.includes("code=promotion_restart")],
  ["has started without hot standby", runsWithoutHotStandby],
  ["has promoted", (_, log) => AGENT.promoted.test(log)],
];

const VICTIMS = ["its agent", "its whole node"] as const;

const SCENARIOS: readonly PgTestScenario[] = MOMENTS.flatMap(([moment, hasReached], momentIndex) =>
  VICTIMS.map((victim, victimIndex): PgTestScenario => [
    `the winner ${moment}, and ${victim} dies`,
    async (scenario) => {
      const standbys = await scenario.cluster.standbys();
      const logOffsets = new Map(standbys.map((node) => [node, outputOf(node).length]));
      const scenarioNumber = momentIndex * VICTIMS.length + victimIndex + 1;

      const untilSwitchoverEnds = await lowerAndSwitchOver(scenario, INITIAL_CONNECTIONS - 10 * scenarioNumber);
      const winner = await until(
        () => standbys.find((node) => hasReached(node, outputOf(node).slice(logOffsets.get(node)))) ?? null,
        { what: `a winner ${moment}` },
      );
      await (victim === "its agent" ? winner.killAgent() : winner.kill());
      winner.restart();

      await untilSwitchoverEnds();
      await untilFailedOver(scenario);
    },
  ])
);

const FINAL_SCENARIO: PgTestScenario = [
  "an undisturbed switchover applies the lower limit",
  async (scenario) => {
    const wanted = INITIAL_CONNECTIONS - 50 - 10 * SCENARIOS.length;
    const untilSwitchoverEnds = await lowerAndSwitchOver(scenario, wanted);
    await untilSwitchoverEnds();

    const { cluster } = scenario;
    const { primary } = await cluster.settled();
    assertEquals(await connectionsOf(primary), wanted);
  },
];

Deno.test("no acknowledged row is lost while the limits that standbys must match are lowered:", (t) =>
  withPgCluster(
    { parameters: { max_connections: String(INITIAL_CONNECTIONS) } },
    (cluster) => runScenarios(t, cluster, [...SCENARIOS, FINAL_SCENARIO]),
  ));
