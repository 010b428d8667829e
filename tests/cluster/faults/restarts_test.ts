/**
 * Tests restarts of a three-node cluster, and what `pgraft ctl` reports about states that put it at risk.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. An epoch is the term of one primary: `untilWritable(epoch)` waits for the primary
 * of a later one, and `settled()` until all standbys stream. A test under load has clients insert rows throughout
 * (`ledger`), and fails if an acknowledged row is lost. `before` is the primary and the epoch at its start. `runCtl()`
 * runs `pgraft ctl` and expects success, while `tryCtl()` returns any outcome. The steps of a test share its cluster,
 * and run in order until one fails. The rules that comments cite are in docs/internals/rules.md.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { reportDowntime, testUnderLoad, untilStatusMessage, valueOn } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS } from "../../kits/postgres/scenario_kit.ts";
import { testSteps, testStepsUnderLoad } from "../ordered_steps.ts";

/** The agent stops PostgreSQL when it is stopped itself. By default, PostgreSQL would keep running. */
const STOP_POSTGRES_TOO = { flags: { "postgresql-on-stop": "stop" } };
/** The nodes race each other when they start, so each outage is repeated. */
const REPETITIONS = 3;

const OUTAGES = [
  {
    name: "a clean shutdown",
    stop: (node: PgNode): Promise<unknown> => node.agent.terminate(),
    unloggedRowsAfter: "1",
  },
  {
    name: "a power loss",
    stop: (node: PgNode): Promise<unknown> => node.kill(),
    // Crash recovery empties unlogged tables.
    unloggedRowsAfter: "0",
  },
];

/**
 * Starts the old primary first: the others would not wait for it, and only it has the unlogged tables. Returns the time
 * at which the others were started.
 */
async function restartPrimaryFirst({ nodes }: PgCluster, primary: PgNode): Promise<number> {
  primary.restart();
  await until(async () => (await primary.agent.client.request("GET", "/livez")).status === 200 || null, {
    what: "the former primary's node runs",
  });
  const startedAtMs = performance.now();
  for (const node of nodes) if (node !== primary) node.restart();
  return startedAtMs;
}

for (const { name, stop, unloggedRowsAfter } of OUTAGES) {
  testUnderLoad(`${name} of all nodes takes a single new epoch`, STOP_POSTGRES_TOO, async (scenario) => {
    const { cluster, ledger } = scenario;
    for (let count = 0; count < REPETITIONS; count++) {
      const { primary, epoch } = await cluster.settled();
      await primary.query("drop table if exists staged; create unlogged table staged as select 1 as n");

      await Promise.all(cluster.nodes.map(stop));
      const startedAtMs = await restartPrimaryFirst(cluster, primary);

      await reportDowntime(ledger, startedAtMs, `${name} of all nodes, from the start`);
      const after = await cluster.settled();
      assertEquals(after.epoch, epoch + 1);
      assertEquals(await valueOn(after.primary, "select count(*) from staged"), unloggedRowsAfter);
    }
  });
}

// Rule R15: after its start, an agent confirms the cluster state with the Raft leader before it acts on it.
Deno.test("without a Raft leader, PostgreSQL starts as a standby that rejects clients", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    await Promise.all(cluster.nodes.map((node) => node.kill()));

    primary.restart();

    // valueOn() uses the agent's local socket, and query() the network.
    await until(async () => await valueOn(primary, "select pg_is_in_recovery()") === "t" || null, {
      what: "PostgreSQL is in recovery",
    });
    await assertRejects(() => primary.query("select 1"));
  }));

testStepsUnderLoad("an in-place restart", {}, async ({ cluster, before }, step) => {
  await step("keeps the primary on its node", async () => {
    await runCtl(cluster, `restart ${before.primary.id} --in-place --yes`);

    const { primary } = await cluster.untilWritable(before.epoch);
    assertEquals(primary, before.primary);
  });

  await step("is recorded as a restart", async () => {
    const [latest] = await cluster.history();

    assertEquals(latest?.kind, "restart");
    assertEquals(latest?.reason, "restart");
  });
});

testSteps("on a node that has lost the quorum", {}, async (cluster, step) => {
  // The commands go to node 1.
  cluster.node(2).freeze();
  cluster.node(3).freeze();

  await step("status suggests pgraft recover", async () => {
    await until(async () => {
      const { out } = await tryCtl(cluster, "status");
      assertMatch(out, /1 of 3 nodes are reachable[^]*pgraft\s+recover/);
    }, { what: "node 1 names the lost quorum" });
  });

  await step("node list shows only that node as active", async () => {
    const { out } = await tryCtl(cluster, "node list --json");

    const nodes: { active: boolean }[] = JSON.parse(out).nodes;
    assertEquals(nodes.map(({ active }) => active), [true, false, false]);
  });
});

// Trap T40: by default, a subscription confirms rows to its publisher before a standby has them, so a failover can
// lose them.
testSteps("with a subscription that would lose rows in a failover", {}, async (cluster, step) => {
  const { primary } = await cluster.settled();
  // No publisher listens on port 1.
  await primary.query(
    "create subscription orders connection 'host=127.0.0.1 port=1' publication orders with (connect = false)",
  );
  await primary.query("alter subscription orders enable");

  const report = await step("health fails", async () => {
    await untilStatusMessage(cluster, primary, /subscription "orders"/);

    const { code, out } = await tryCtl(cluster, "health");

    assertEquals(code, 1);
    return out;
  });

  await step("the command that health suggests removes the risk", async () => {
    const suggestedCommand = present(/pgraft ctl (sql query .*)/.exec(report)?.[1], "a command");

    await runCtl(cluster, suggestedCommand);

    await until(async () => {
      const { findings } = await cluster.view();
      assertEquals(findings.map(({ title }) => title), ["the subscription orders is failing"]);
    }, { what: "the only remaining finding is the unreachable publisher", timeoutMs: CHANGE_TIMEOUT_MS });
  });

  await step("health passes once the failing subscription is disabled", async () => {
    await primary.query("alter subscription orders disable");

    await runCtl(cluster, "health --wait");
  });
});
