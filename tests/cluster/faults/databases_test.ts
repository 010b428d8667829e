/**
 * Tests that the cluster claims no fault tolerance while some node cannot open a database: a failover to that node
 * would take the database away from its clients.
 *
 * The steps share one three-node cluster and run in order. Each breaks a database in one way, and repairs it at its
 * end. `tryCtl()` runs `pgraft ctl`.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { HEALTH } from "../../wording/patterns/health.ts";
import { testSteps } from "../ordered_steps.ts";

/** A database's OID names its directory. That of `shop` is arbitrary, and that of `postgres` is fixed. */
const SHOP_OID = 50000;
const POSTGRES_OID = 5;

/** Waits until the output of `health` matches, and the cluster claims that it can lose `spareNodes` nodes. */
function untilHealth(cluster: PgCluster, pattern: RegExp, { spareNodes }: { spareNodes: number }): Promise<void> {
  return until(async () => {
    const { out } = await tryCtl(cluster, "health");
    assertMatch(out, pattern);
    assertNotMatch(out, /is unknown/);
    assertEquals((await cluster.view()).service?.spare_nodes, spareNodes);
  }, { what: `health reports ${pattern}`, timeoutMs: CHANGE_TIMEOUT_MS });
}

/** A healthy cluster of three nodes can lose one. */
function untilHealthy(cluster: PgCluster): Promise<void> {
  return untilHealth(cluster, HEALTH.healthy, { spareNodes: 1 });
}

/** Moves away a file without which a node cannot open a database. Returns a function that puts it back. */
async function hideVersionFile({ dataDir }: PgNode, databaseOid: number): Promise<() => Promise<void>> {
  const path = `${dataDir}/base/${databaseOid}/PG_VERSION`;
  await Deno.rename(path, `${path}.moved`);
  return () => Deno.rename(`${path}.moved`, path);
}

async function createShopDatabase(primary: PgNode, standby: PgNode): Promise<void> {
  await primary.query(`create database shop oid ${SHOP_OID}`);
  using _session = await until(() => standby.connect("shop"), { what: "the standby has the database" });
}

testSteps("a database that cannot be opened", { flags: LONG_TIMEOUT_FLAGS }, async (cluster, step) => {
  const { primary, epoch } = await cluster.settled();
  const standby = present((await cluster.standbys())[0], "a standby");
  await createShopDatabase(primary, standby);

  await step("is reported when one of its files is missing on a standby", async () => {
    const restoreFile = await hideVersionFile(standby, SHOP_OID);

    await untilHealth(cluster, new RegExp(`database shop cannot be opened on node${standby.id}`), { spareNodes: 0 });
    const { out: status } = await tryCtl(cluster, "status");
    assertNotMatch(status, /Survives/);

    await restoreFile();
    await untilHealthy(cluster);
  });

  await step("is reported when it is the database postgres, which pgraft itself uses", async () => {
    const restoreFile = await hideVersionFile(standby, POSTGRES_OID);

    await until(async () => assertMatch((await cluster.view()).service?.text ?? "", /cannot be opened/), {
      what: "status reports it",
      timeoutMs: CHANGE_TIMEOUT_MS,
    });

    await restoreFile();
    await untilHealthy(cluster);
  });

  await step("is reported when a library in its session_preload_libraries is missing", async () => {
    await primary.queryLocally("alter database shop set session_preload_libraries = 'missing'");

    await untilHealth(cluster, /could\s+not\s+access\s+file/, { spareNodes: 0 });

    await primary.queryLocally("alter database shop reset all");
  });

  await step("is reported when its locale is not installed", async () => {
    await primary.queryLocally("update pg_database set datcollate = 'xx_XX.UTF-8' where datname = 'shop'");

    await untilHealth(cluster, /locale\s+is\s+incompatible/, { spareNodes: 0 });

    await primary.query("drop database shop");
    await untilHealthy(cluster);
  });

  await step("has caused no failover, which would have begun a new epoch", async () => {
    const after = await cluster.settled();

    assertEquals(after.epoch, epoch);
  });
});
