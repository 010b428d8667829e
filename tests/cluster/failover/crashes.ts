import { assert, assertEquals } from "@std/assert";
import { readEvents } from "../../../base/mod.ts";
import { checkLedger, type PgCluster, type PrimaryEpoch, startLedger } from "../../kits/postgres/mod.ts";
import { type PgTestScenario, ROWS, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";

export const PRIMARY_CRASHES: readonly PgTestScenario[] = [
  ["the primary's postmaster is killed", async (scenario) => {
    scenario.before.primary.killPostmaster();
    await untilFailedOver(scenario);
    assertEquals(typeof (await scenario.cluster.history())[0]?.downtime_ms, "number");
  }],
  ["the primary's node is killed with all processes", async (scenario) => {
    const { primary } = scenario.before;
    await primary.kill();
    const next = await untilFailedOver(scenario);
    assert(next.primary !== primary);
    assertEquals(await eventsOf(next), [
      "phase selecting_primary",
      "primary 0",
      "phase promoting",
      "phase running",
      `primary ${next.primary.id}`,
      `failover ${primary.id} to ${next.primary.id}`,
    ]);
    primary.restart();
  }],
];

/** Other processes that crash or freeze. */
export const CRASH_SCENARIOS: readonly PgTestScenario[] = [
  [
    "the primary's agent is killed and comes back: nobody takes over",
    async (scenario) => {
      const { primary, epoch } = scenario.before;
      await primary.killAgent();
      primary.restart();
      await primary.agent.ready();
      await scenario.ledger.untilAcknowledged(ROWS);
      const after = await scenario.cluster.settled();
      assertEquals([after.primary.id, after.epoch], [primary.id, epoch]);
      const failed = scenario.ledger.rows().filter(({ outcome }) => outcome !== "acknowledged");
      assertEquals(failed, []);
    },
  ],
  [
    "somebody has paused the standbys' replay, and the primary's node is killed (T37)",
    async (scenario) => {
      const { cluster, ledger, before: { primary } } = scenario;
      for (const standby of await cluster.standbys()) {
        await standby.query("select pg_wal_replay_pause()");
      }
      await ledger.untilAcknowledged(ROWS);
      await primary.kill();
      const next = await untilFailedOver(scenario);
      assert(next.primary !== primary);
      primary.restart();
    },
  ],
  ["the primary's node is frozen and thaws", async (scenario) => {
    const { primary } = scenario.before;
    primary.freeze();
    try {
      const next = await untilFailedOver(scenario);
      assert(next.primary !== primary);
    } finally {
      primary.thaw();
    }
  }],
  ["the primary's server is frozen while its agent lives", async (scenario) => {
    scenario.before.primary.freezePostgres();
    await untilFailedOver(scenario);
  }],
  ["all processes of all nodes are killed at once", async (scenario) => {
    const { nodes } = scenario.cluster;
    await Promise.all(nodes.map((node) => node.kill()));
    for (const node of nodes) node.restart();
    await untilFailedOver(scenario);
  }],
];

/** What the new primary's node tells of how it came to its before. */
async function eventsOf({ primary, epoch }: PrimaryEpoch): Promise<string[]> {
  const response = await primary.agent.client.fetch("/v1/events?last=1024&once=true&kinds=phase,primary,failover");
  assert(response.body);
  const events = await Array.fromAsync(readEvents(response.body));
  const told = events.slice(1).map(({ event, data }) => {
    const said = JSON.parse(data);
    const what = event === "phase" ? said.phase : event === "primary" ? said.id : `${said.from} to ${said.to}`;
    return { what: `${event} ${what}`, epoch: said.epoch };
  });
  const begin = told.findIndex((one) => one.what === "phase selecting_primary" && one.epoch === epoch);
  // A sealing that goes on with a member that catches up is told of once more.
  return told.slice(begin).map(({ what }) => what).filter((what, at, all) => what !== all[at - 1]);
}

/** What the scenarios rely on: the verdict finds rows that are lost, twice there, or not to be there. */
export async function seeLoss(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("truncate ledger");
  await using ledger = startLedger({ hosts: cluster.hosts(), writers: 1 });
  await ledger.untilAcknowledged(ROWS);
  await ledger.stop();
  await primary.query("delete from ledger where number = 1");
  await primary.query("insert into ledger values (1, 2), (7, 1)");
  const verdict = await checkLedger(cluster, ledger);
  assertEquals(verdict.lost.map(({ number }) => number), [1]);
  assertEquals(verdict.twice, ["1.2"]);
  assertEquals(verdict.strange, ["7.1"]);
}
