/**
 * Crash scenarios for `smoke_test.ts` and `failover_test.ts`. Each name completes "no acknowledged row is lost when".
 *
 * A scenario runs while clients write to a ledger table, which is checked afterwards for lost rows. `scenario.before`
 * has the primary and the epoch before the fault; every promotion starts a new epoch. The agent is a node's pgraft
 * process. The scenarios share a cluster, so each leaves all nodes running.
 *
 * @module
 */
import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { readEvents } from "../../../base/mod.ts";
import { checkLedger, type PgCluster, type PrimaryEpoch, startLedger } from "../../kits/postgres/mod.ts";
import { type PgTestScenario, ROWS, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";

/** The ID in a `primary` event while there is none. */
const NO_NODE_ID = 0;

/** The two most common ways to lose a primary. */
export const PRIMARY_CRASHES: readonly PgTestScenario[] = [
  ["the primary's postmaster is killed, and the history records the downtime", async (scenario) => {
    scenario.before.primary.killPostmaster();
    await untilFailedOver(scenario);

    const [newestChange] = await scenario.cluster.history();
    assertEquals(typeof newestChange?.downtime_ms, "number");
  }],
  ["the primary's node is killed, and events report each phase of the failover", async (scenario) => {
    const { primary } = scenario.before;

    await primary.kill();
    const next = await untilFailedOver(scenario);

    assertNotEquals(next.primary.id, primary.id);
    assertEquals(await failoverEventsOf(next), [
      "phase selecting_primary",
      `primary ${NO_NODE_ID}`,
      "phase promoting",
      "phase running",
      `primary ${next.primary.id}`,
      `failover ${primary.id} to ${next.primary.id}`,
    ]);
    primary.restart();
  }],
];

/** This holds only if the agent returns within the grace period, which is `failover_timeout`. */
export const AGENT_RESTART: PgTestScenario = [
  "the primary's agent is killed and restarted, which no client notices",
  async ({ cluster, ledger, before }) => {
    await before.primary.killAgent();
    before.primary.restart();
    await before.primary.agent.ready();
    await ledger.untilAcknowledged(ROWS);

    const after = await cluster.settled();
    assertEquals(after.primary.id, before.primary.id);
    assertEquals(after.epoch, before.epoch);
    assertEquals(ledger.rows().filter(({ outcome }) => outcome !== "acknowledged"), []);
  },
];

/** Other processes that crash or freeze. */
export const CRASH_SCENARIOS: readonly PgTestScenario[] = [
  ["the primary's node is killed while WAL replay is paused on the standbys (T37)", async (scenario) => {
    const { cluster, ledger, before: { primary } } = scenario;
    for (const standby of await cluster.standbys()) await standby.query("select pg_wal_replay_pause()");
    await ledger.untilAcknowledged(ROWS);

    await primary.kill();
    const next = await untilFailedOver(scenario);

    assertNotEquals(next.primary.id, primary.id);
    primary.restart();
  }],
  ["the primary's node is frozen and later resumes", async (scenario) => {
    const { primary } = scenario.before;

    primary.freeze();
    const next = await untilFailedOver(scenario).finally(() => primary.thaw());

    assertNotEquals(next.primary.id, primary.id);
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

function describeEvent(kind: string | undefined, fields: Record<string, unknown>): string {
  if (kind === "phase") return `phase ${fields.phase}`;
  if (kind === "primary") return `primary ${fields.id}`;
  return `${kind} ${fields.from} to ${fields.to}`;
}

/** Returns the events that the new primary's node has emitted since its failover began. */
async function failoverEventsOf({ primary, epoch }: PrimaryEpoch): Promise<string[]> {
  const response = await primary.agent.client.fetch("/v1/events?last=1024&once=true&kinds=phase,primary,failover");
  assert(response.body);
  const [_opening, ...received] = await Array.fromAsync(readEvents(response.body));
  const events = received.map(({ event, data }) => {
    const fields = JSON.parse(data);
    return { description: describeEvent(event, fields), epoch: fields.epoch };
  });

  const start = events.findIndex((event) => event.description === "phase selecting_primary" && event.epoch === epoch);
  const descriptions = events.slice(start).map(({ description }) => description);
  // The selection phase is reported again when a node catches up, so consecutive duplicates are dropped.
  return descriptions.filter((description, index) => description !== descriptions[index - 1]);
}

/** Checks the check: `checkLedger()` must detect lost, duplicated and unexpected rows. */
export async function assertLedgerDetectsDamage(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("truncate ledger");
  await using ledger = startLedger({ hosts: cluster.hosts(), writers: 1 });
  await ledger.untilAcknowledged(ROWS);
  await ledger.stop();

  // Rows are (writer, number). This loses 1.1, duplicates 1.2, and adds a row of the unknown writer 7.
  await primary.query("delete from ledger where number = 1");
  await primary.query("insert into ledger values (1, 2), (7, 1)");
  const verdict = await checkLedger(cluster, ledger);

  assertEquals(verdict.lost.map(({ number }) => number), [1]);
  assertEquals(verdict.twice, ["1.2"]);
  assertEquals(verdict.strange, ["7.1"]);
}
