import { assertEquals, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { reportDowntime, testUnderLoad, untilStatusMessage, valueOn } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS } from "../../kits/postgres/scenario_kit.ts";

for (const how of ["stopped", "killed"]) {
  testUnderLoad(
    `a cluster whose nodes are all ${how} at once restarts with a single epoch change`,
    { flags: { "postgresql-on-stop": "stop" } },
    async ({ cluster, ledger }) => {
      for (const _ of [1, 2, 3]) {
        const { epoch, primary } = await cluster.settled();
        await primary.query("drop table if exists staged; create unlogged table staged as select 1 as n");

        await Promise.all(cluster.nodes.map((node) => how === "killed" ? node.kill() : node.agent.terminate()));
        // The old primary starts first: the others would not wait for it, and only it has the unlogged table.
        primary.restart();
        await until(async () => (await primary.agent.client.request("GET", "/livez")).status === 200 || null, {
          what: "the former primary's node runs",
        });
        const sinceMs = performance.now();
        for (const node of cluster.nodes) if (node !== primary) node.restart();
        await reportDowntime(ledger, sinceMs, `all ${how}, from the start`);

        const next = await cluster.settled();
        assertEquals(next.epoch, epoch + 1);
        // Only a clean shutdown preserves the rows of an unlogged table.
        assertEquals(await valueOn(next.primary, "select count(*) from staged"), how === "killed" ? "0" : "1");
      }
    },
  );
}

Deno.test("R15: PostgreSQL starts without a Raft leader, but rejects client connections", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();

    await Promise.all(cluster.nodes.map((node) => node.kill()));
    primary.restart();

    await until(async () => await valueOn(primary, "select pg_is_in_recovery()") === "t" || null, {
      what: "PostgreSQL is in recovery",
    });
    await assertRejects(() => primary.query("select 1"));
  }));

testUnderLoad(
  "an in-place restart keeps the primary on its node, and is recorded as a restart",
  {},
  async ({ cluster, before }) => {
    await runCtl(cluster, `restart ${before.primary.id} --in-place --yes`);

    assertEquals((await cluster.untilWritable(before.epoch)).primary, before.primary);
    const [{ kind, reason } = {}] = await cluster.history();
    assertEquals([kind, reason], ["restart", "restart"]);
  },
);

Deno.test("status reports a lost quorum, and suggests pgraft recover", () =>
  withPgCluster({}, async (cluster) => {
    for (const id of [2, 3]) cluster.node(id).freeze();

    await until(async () => {
      const { out } = await tryCtl(cluster, "status");
      return /1 of 3 nodes are reachable[^]*pgraft\s+recover/.test(out) || null;
    }, { what: "node 1 names the lost quorum" });

    const { out } = await tryCtl(cluster, "node list --json");
    assertEquals(JSON.parse(out).nodes.map(({ active }: { active: boolean }) => active), [true, false, false]);
  }));

Deno.test("T40: health fails on a subscription that would lose rows in a failover, and its hint fixes it", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    await primary.query(
      "create subscription orders connection 'host=127.0.0.1 port=1' publication orders with (connect = false)",
    );
    await primary.query("alter subscription orders enable");

    await untilStatusMessage(cluster, primary, /subscription "orders"/);
    const { code, out } = await tryCtl(cluster, "health");
    assertEquals(code, 1);

    const suggestedCommand = present(/pgraft ctl (sql query .*)/.exec(out)?.[1], "a command");
    await runCtl(cluster, suggestedCommand);
    await until(async () => {
      const { findings } = await cluster.view();
      return String(findings.map(({ title }) => title)) === "the subscription orders is failing" || null;
    }, { what: "the only remaining finding is the unreachable publisher", timeoutMs: CHANGE_TIMEOUT_MS });

    await primary.query("alter subscription orders disable");
    await runCtl(cluster, "health --wait");
  }));
