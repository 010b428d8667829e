import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { roleName } from "../../../pg/cluster/mod.ts";
import {
  bothStandbys,
  freezeTitled,
  PortProxies,
  reportGap,
  testUnderLoad,
  untilTrouble,
} from "../../kits/postgres/hardship_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { type FaultUnderLoad, underLoad } from "../../kits/postgres/scenario_kit.ts";

function testWithProxies(name: string, run: (blow: FaultUnderLoad, proxies: PortProxies) => Promise<void>): void {
  Deno.test(name, async () => {
    await using proxies = new PortProxies();
    await withPgCluster(
      { advertise: proxies.advertise },
      (cluster) => underLoad(cluster, (blow) => run(blow, proxies), "light"),
    );
  });
}

testWithProxies(
  "R40: a primary that its standbys can't reach is replaced",
  async ({ cluster, ledger, reign }, proxies) => {
    const sinceMs = performance.now();
    proxies.cut(reign.primary);
    assertNotEquals((await cluster.opened(reign.epoch)).primary, reign.primary);
    await reportGap(ledger, sinceMs, "the primary's port cut");
    assertEquals((await cluster.history())[0]?.reason, "unreachable");
    await cluster.settled();
  },
);

testWithProxies(
  "R32: the target of a failover wins, although the old primary has more WAL",
  async ({ cluster, reign }, proxies) => {
    await runCtl(cluster, "pause");
    const [, target] = await bothStandbys(cluster);
    proxies.cut(reign.primary);
    await untilTrouble(cluster, target, /does not reach PostgreSQL on node/);
    assertMatch(await runCtl(cluster, "explain"), /does not reach PostgreSQL on node/);
    await runCtl(cluster, `failover ${target.id} --yes`);
    assertEquals((await cluster.opened(reign.epoch)).primary, target);
    await runCtl(cluster, "resume");
  },
);

testUnderLoad("R32: a target that can't win is refused before anything stops", {}, async ({ cluster, reign }) => {
  const [target] = await bothStandbys(cluster);
  await runCtl(cluster, `maintenance ${target.id} on`);
  for (const flags of ["", "--allow-data-loss"]) {
    const { code, err } = await tryCtl(cluster, `failover ${target.id} --yes ${flags}`);
    assertNotEquals(code, 0);
    assertMatch(err, /is in maintenance/);
  }
  assertEquals(await cluster.settled(), reign);
});

testUnderLoad(
  "R32: a target that lags first takes what it lacks from another standby",
  {},
  async ({ cluster, ledger, reign }) => {
    const [, target] = await bothStandbys(cluster);
    await runCtl(cluster, "pause");
    await freezeTitled(reign.primary, new RegExp(`walsender ${roleName(target.id)} `));
    await ledger.untilAcknowledged(20);
    await runCtl(cluster, `failover ${target.id} --yes`);
    assertEquals((await cluster.opened(reign.epoch)).primary, target);
    await runCtl(cluster, "resume");
  },
);
