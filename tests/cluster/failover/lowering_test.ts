/**
 * Tests lowering `max_connections`, which may not be lower on a hot standby than on its primary. A switchover applies
 * the lower limit: its winner, the standby to be promoted, restarts without hot standby first.
 *
 * The scenarios kill the winner at each stage of that: either only its agent, the pgraft process, or its whole node.
 * They run in order on one cluster while clients write, so each lowers the limit further, by an arbitrary amount. Each
 * fails if an acknowledged row is lost.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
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

const INITIAL_LIMIT = 150;

/** Whether a standby has reached a stage of its promotion, given what its agent has logged during the switchover. */
type Stage = (node: PgNode, log: string) => boolean;

const isStopping: Stage = (_node, log) => log.includes("code=promotion_restart");
const isPromoted: Stage = (_node, log) => AGENT.promoted.test(log);
const hasRestarted: Stage = (node) => {
  const pid = node.postmaster();
  return pid !== null && Deno.readTextFileSync(`/proc/${pid}/cmdline`).includes("hot_standby=off");
};

const killAgent = (node: PgNode): Promise<unknown> => node.killAgent();
const killNode = (node: PgNode): Promise<unknown> => node.kill();

async function setLimit(primary: PgNode, limit: number): Promise<void> {
  const response = await post(primary, "/v1/config", { parameters: { max_connections: limit } });
  assertEquals(response.kind, "ok", JSON.stringify(response));
}

function logOf({ agent }: PgNode): string {
  return agent.process().output();
}

/** Returns a scenario that lowers the limit, switches over, and kills and restarts the winner at a stage. */
function interruptWinner(
  { limit, when, kill }: { limit: number; when: Stage; kill: (node: PgNode) => Promise<unknown> },
): (scenario: FaultUnderLoad) => Promise<void> {
  return async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    const standbys = await cluster.standbys();
    const logOffsets = new Map(standbys.map((node) => [node, logOf(node).length]));
    const hasReachedStage = (node: PgNode): boolean => when(node, logOf(node).slice(logOffsets.get(node)));
    await setLimit(primary, limit);

    const switchover = post(primary, "/v1/switchover", {});
    const winner = await until(() => standbys.find(hasReachedStage) ?? null, { what: `a winner ${when.name}` });
    await kill(winner);
    winner.restart();
    await switchover;

    // Whichever node ends up as the primary, it must acknowledge rows again.
    await untilFailedOver(scenario);
  };
}

const SCENARIOS: readonly PgTestScenario[] = [
  ["the winner's agent dies as it stops", interruptWinner({ limit: 140, when: isStopping, kill: killAgent })],
  ["the winner's node dies as it stops", interruptWinner({ limit: 130, when: isStopping, kill: killNode })],
  ["the winner's agent dies after the restart", interruptWinner({ limit: 120, when: hasRestarted, kill: killAgent })],
  ["the winner's node dies after the restart", interruptWinner({ limit: 110, when: hasRestarted, kill: killNode })],
  ["the winner's agent dies after the promotion", interruptWinner({ limit: 100, when: isPromoted, kill: killAgent })],
  ["the winner's node dies after the promotion", interruptWinner({ limit: 90, when: isPromoted, kill: killNode })],
  ["an undisturbed switchover applies the lower limit", async ({ cluster, before }) => {
    await setLimit(before.primary, 40);

    await post(before.primary, "/v1/switchover", {});

    const { primary } = await cluster.settled();
    assertEquals((await primary.queryLocally("show max_connections")).rows, [["40"]]);
  }],
];

Deno.test("no acknowledged row is lost while max_connections is lowered:", async (t) => {
  const parameters = { max_connections: String(INITIAL_LIMIT) };
  await withPgCluster({ parameters }, (cluster) => runScenarios(t, cluster, SCENARIOS));
});
