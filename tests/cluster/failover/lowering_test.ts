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
const AT_BOOTSTRAP = 150;

/** Lowers `max_connections`, which standbys must match, and starts the switchover that applies it. */
async function lower({ before: { primary } }: FaultUnderLoad, connections: number): Promise<() => Promise<unknown>> {
  const parameters = { max_connections: connections };
  const answer = await post(primary, "/v1/config", { parameters });
  assert(answer.kind === "ok", JSON.stringify(answer));
  const changing = post(primary, "/v1/switchover", {});
  return () => changing;
}

async function connectionsOf(node: PgNode): Promise<number> {
  const { rows } = await node.queryLocally("show max_connections");
  return Number(rows[0]?.[0]);
}

/** Returns whether the server runs with `hot_standby=off`, be it before, during or after its promotion. */
function isUnseen(node: PgNode): boolean {
  const pid = node.postmaster();
  if (pid === null) return false;
  return Deno.readTextFileSync(`/proc/${pid}/cmdline`).includes("hot_standby=off");
}

function outputOf({ agent }: PgNode): string {
  return agent.process().output();
}

/** The points at which to kill the winner, detected from its log or its postmaster's arguments. */
const MOMENTS: readonly (readonly [string, (node: PgNode, said: string) => boolean])[] = [
  ["stops", (_, said) => said.includes("code=promotion_restart")],
  ["has started without hot standby", isUnseen],
  ["has promoted", (_, said) => AGENT.promoted.test(said)],
];

const DEATHS = ["its agent", "all of it"] as const;

const SCENARIOS: readonly PgTestScenario[] = MOMENTS.flatMap(([moment, holds], at) =>
  DEATHS.map((death, nth): PgTestScenario => [
    `the winner ${moment}, and ${death} dies`,
    async (scenario) => {
      const standbys = await scenario.cluster.standbys();
      const marks = new Map(standbys.map((node) => [node, outputOf(node).length]));
      const changed = await lower(scenario, AT_BOOTSTRAP - 10 * (at * DEATHS.length + nth + 1));
      const winner = await until(
        () => standbys.find((node) => holds(node, outputOf(node).slice(marks.get(node)))) ?? null,
        { what: `a winner ${moment}` },
      );
      await (death === "its agent" ? winner.killAgent() : winner.kill());
      winner.restart();
      await changed();
      await untilFailedOver(scenario);
    },
  ])
);

const LAST: PgTestScenario = [
  "in the end everybody has less",
  async (scenario) => {
    const wanted = AT_BOOTSTRAP - 50 - 10 * SCENARIOS.length;
    await (await lower(scenario, wanted))();
    const { cluster } = scenario;
    const { primary } = await cluster.settled();
    assertEquals(await connectionsOf(primary), wanted);
  },
];

Deno.test("no acknowledged row is lost while the limits that standbys must match are lowered:", (t) =>
  withPgCluster(
    { parameters: { max_connections: String(AT_BOOTSTRAP) } },
    (cluster) => runScenarios(t, cluster, [...SCENARIOS, LAST]),
  ));
