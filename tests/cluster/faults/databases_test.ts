import { assert, assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { HEALTH } from "../../wording/patterns/health.ts";

const databaseUnavailableOnMessage = (nodeId: number): RegExp =>
  new RegExp(`database shop cannot be opened on node${nodeId}`);

Deno.test("status claims no fault tolerance while a database cannot be opened on some node", (t) =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const [standby] = await cluster.standbys();
    assert(standby);

    /** Waits until the output of `health` matches, and the cluster can lose `spareNodes` nodes. */
    const untilHealth = (pattern: RegExp, { spareNodes }: { spareNodes: number }): Promise<unknown> =>
      until(async () => {
        const { out } = await tryCtl(cluster, "health");
        assertMatch(out, pattern);
        assertNotMatch(out, /is unknown/);
        assertEquals((await cluster.view()).service?.spare_nodes, spareNodes);
      }, { what: `health reports ${pattern}`, timeoutMs: CHANGE_TIMEOUT_MS });

    // The fixed OID determines the database's directory.
    await primary.query("create database shop oid 50000");
    const session = await until(() => standby.connect("shop"), { what: "the standby has the database" });
    session[Symbol.dispose]();

    await t.step("while a file of the database is missing on a standby", async () => {
      const path = `${standby.dataDir}/base/50000/PG_VERSION`;
      await Deno.rename(path, `${path}.moved`);
      await untilHealth(databaseUnavailableOnMessage(standby.id), { spareNodes: 0 });
      assertNotMatch((await tryCtl(cluster, "status")).out, /Survives/);

      await Deno.rename(`${path}.moved`, path);
      await untilHealth(HEALTH.healthy, { spareNodes: 1 });
    });

    await t.step("while the database postgres is damaged on a standby", async () => {
      // 5 is the OID of the database postgres.
      const path = `${standby.dataDir}/base/5/PG_VERSION`;
      await Deno.rename(path, `${path}.moved`);
      await until(async () => assertMatch((await cluster.view()).service?.text ?? "", /cannot be opened/), {
        what: "status reports it",
        timeoutMs: CHANGE_TIMEOUT_MS,
      });

      await Deno.rename(`${path}.moved`, path);
      await untilHealth(HEALTH.healthy, { spareNodes: 1 });
    });

    await t.step("while a library in session_preload_libraries is missing", async () => {
      await primary.queryLocally("alter database shop set session_preload_libraries = 'missing'");
      await untilHealth(/could\s+not\s+access\s+file/, { spareNodes: 0 });
      await primary.queryLocally("alter database shop reset all");
    });

    await t.step("while the database's locale is not installed, until it is dropped", async () => {
      await primary.queryLocally("update pg_database set datcollate = 'xx_XX.UTF-8' where datname = 'shop'");
      await untilHealth(/locale\s+is\s+incompatible/, { spareNodes: 0 });

      await primary.query("drop database shop");
      await untilHealth(HEALTH.healthy, { spareNodes: 1 });
    });

    assertEquals((await cluster.settled()).epoch, epoch);
  }));
