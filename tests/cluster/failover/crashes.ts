/**
 * Crash scenarios for `smoke_test.ts` and `failover_test.ts`. Each runs while clients write to a ledger table, which
 * is checked afterwards for lost rows. `scenario.before` is the primary and the epoch before the fault.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { readEvents } from "../../../base/mod.ts";
import { checkLedger, type PgCluster, type PrimaryEpoch, startLedger } from "../../kits/postgres/mod.ts";
import { type PgTestScenario, ROWS, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";

/** The two most common ways to lose a primary. */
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
    assertEquals(await failoverEventsOf(next), [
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
    "the primary's agent is killed and restarted, which causes no failover",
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
    "WAL replay is paused on the standbys, and the primary's node is killed (T37)",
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
  ["the primary's node is frozen and later resumes", async (scenario) => {
    const { primary } = scenario.before;
    primary.freeze();
    try {
      const next = await untilFailedOver(scenario);
      assert(next.primary !== primary);
    } finally {
      primary.thaw();
    }
  }],
  ["the primary's PostgreSQL is frozen while its agent runs", async (scenario) => {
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

/** Returns the events that the new primary's node has emitted since its failover began. */
async function failoverEventsOf({ primary, epoch }: PrimaryEpoch): Promise<string[]> {
  const response = await primary.agent.client.fetch("/v1/events?last=1024&once=true&kinds=phase,primary,failover");
  assert(response.body);
  const events = await Array.fromAsync(readEvents(response.body));
  const described = events.slice(1).map(({ event, data }) => {
    const fields = JSON.parse(data);
    const describe = (): unknown => {
      if (event === "phase") return fields.phase;
      if (event === "primary") return fields.id;
      return `${fields.from} to ${fields.to}`;
    };
    const what = describe();
    return { what: `${event} ${what}`, epoch: fields.epoch };
  });
  const begin = described.findIndex((entry) => entry.what === "phase selecting_primary" && entry.epoch === epoch);
  // The selection phase is reported again when a node catches up, so consecutive duplicates are dropped.
  return described.slice(begin).map(({ what }) => what).filter((what, index, all) => what !== all[index - 1]);
}

/** Checks the check: `checkLedger()` must detect lost, duplicated and unexpected rows. */
export async function assertLedgerDetectsDamage(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("truncate ledger");
  await using ledger = startLedger({ hosts: cluster.hosts(), writers: 1 });
  await ledger.untilAcknowledged(ROWS);
  await ledger.stop();

  // Rows are (writer, number). This loses 1.1, duplicates 1.2, and adds a row of an unknown writer.
  await primary.query("delete from ledger where number = 1");
  await primary.query("insert into ledger values (1, 2), (7, 1)");

  const verdict = await checkLedger(cluster, ledger);
  assertEquals(verdict.lost.map(({ number }) => number), [1]);
  assertEquals(verdict.twice, ["1.2"]);
  assertEquals(verdict.strange, ["7.1"]);
}
