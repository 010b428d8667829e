import { assertEquals, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { reportGap, testUnderLoad, untilTrouble, valueOn } from "../../kits/postgres/hardship_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS } from "../../kits/postgres/scenario_kit.ts";

for (const how of ["stopped", "killed"]) {
  testUnderLoad(
    `all nodes that are ${how} at once come back in one epoch`,
    { flags: { "postgresql-on-stop": "stop" } },
    async ({ cluster, ledger }) => {
      for (const _ of [1, 2, 3]) {
        const { epoch, primary } = await cluster.settled();
        await primary.query("drop table if exists staged; create unlogged table staged as select 1 as n");
        await Promise.all(cluster.nodes.map((node) => how === "killed" ? node.kill() : node.agent.terminate()));
        // The others would not wait for it, and only it has the unlogged table.
        primary.restart();
        await until(async () => (await primary.agent.client.request("GET", "/livez")).status === 200 || null, {
          what: "the former primary's node runs",
        });
        const sinceMs = performance.now();
        for (const node of cluster.nodes) if (node !== primary) node.restart();
        await reportGap(ledger, sinceMs, `all ${how}, from the start`);
        const next = await cluster.settled();
        assertEquals(next.epoch, epoch + 1);
        assertEquals(await valueOn(next.primary, "select count(*) from staged"), how === "killed" ? "0" : "1");
      }
    },
  );
}

Deno.test("R15: PostgreSQL starts closed without waiting for a leader", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    await Promise.all(cluster.nodes.map((node) => node.kill()));
    primary.restart();
    await until(async () => await valueOn(primary, "select pg_is_in_recovery()") === "t" || null, {
      what: "it has recovered",
    });
    await assertRejects(() => primary.query("select 1"));
  }));

testUnderLoad(
  "a requested restart stays on its node, and the history calls it a restart",
  {},
  async ({ cluster, before }) => {
    await runCtl(cluster, `restart ${before.primary.id} --in-place --yes`);
    assertEquals((await cluster.opened(before.epoch)).primary, before.primary);
    const [{ kind, reason } = {}] = await cluster.history();
    assertEquals([kind, reason], ["restart", "restart"]);
  },
);

Deno.test("a majority that is silent is reported as lost, with the way to recover", () =>
  withPgCluster({}, async (cluster) => {
    for (const id of [2, 3]) cluster.node(id).freeze();
    await until(async () => {
      const { out } = await tryCtl(cluster, "status");
      return /1 of 3 nodes are reachable[^]*pgraft\s+recover/.test(out) || null;
    }, { what: "node 1 names the missing majority" });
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
    await untilTrouble(cluster, primary, /subscription "orders"/);
    const { code, out } = await tryCtl(cluster, "health");
    assertEquals(code, 1);
    await runCtl(cluster, present(/pgraft ctl (sql query .*)/.exec(out)?.[1], "a command"));
    await until(async () => {
      const { findings } = await cluster.view();
      return String(findings.map(({ title }) => title)) === "the subscription orders is failing" || null;
    }, { what: "all that is left is that its publisher does not answer", timeoutMs: CHANGE_TIMEOUT_MS });
    await primary.query("alter subscription orders disable");
    await runCtl(cluster, "health --wait");
  }));
