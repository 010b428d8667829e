/**
 * Tests queries on standbys that block WAL replay through a recovery conflict.
 *
 * @module
 */
import { assertEquals, assertNotMatch } from "@std/assert";
import { roleName } from "../../../pg/cluster/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  bothStandbys,
  reportDowntime,
  testUnderLoad,
  untilStatusMessage,
  valueOn,
} from "../../kits/postgres/fault_test_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { SETTINGS } from "../../wording/patterns/settings.ts";

const UNLIMITED_STANDBY_DELAY = { parameters: { max_standby_streaming_delay: "-1", max_standby_archive_delay: "-1" } };

/** The statement that a reader runs on the standby, followed by those on the primary that conflict with it. */
const CONFLICTS = {
  lock: ["begin; select from report", "begin; lock table report; insert into report values (0); commit"],
  snapshot: ["begin isolation level repeatable read; select 1", "delete from report", "vacuum (truncate false) report"],
};

/** Opens a session on each standby that blocks its replay. */
async function blockReplay(
  primary: PgNode,
  standbys: readonly PgNode[],
  [read = "", ...writes]: readonly string[],
): Promise<DisposableStack> {
  await primary.query("drop table if exists report; create table report as select generate_series(1, 1000) as n");
  const sessions = new DisposableStack();

  for (const standby of standbys) {
    await until(async () => await valueOn(standby, "select count(*) from report") === "1000" || null, {
      what: "the standby has the table",
    });
    await sessions.use(await standby.connect()).query(read);
  }

  for (const sql of writes) await primary.query(sql);
  for (const standby of standbys) {
    const waits =
      "select wait_event ~ 'relation|RecoveryConflict' from pg_stat_activity where backend_type = 'startup'";
    await until(async () => await valueOn(standby, waits) === "t" || null, { what: "its replay is blocked" });
  }
  return sessions;
}

testUnderLoad(
  "R40: a query that blocks a standby's replay does not delay a failover",
  UNLIMITED_STANDBY_DELAY,
  async ({ cluster, ledger }) => {
    for (const [kind, conflict] of Object.entries(CONFLICTS)) {
      for (const blockedCount of [1, 2]) {
        const { primary, epoch } = await cluster.settled();
        const standbys = await bothStandbys(cluster);
        using _readers = await blockReplay(primary, standbys.slice(-blockedCount), conflict);

        const sinceMs = await primary.kill();
        assertEquals((await cluster.untilWritable(epoch)).epoch, epoch + 1);
        await reportDowntime(ledger, sinceMs, `failover, ${blockedCount} blocked by a ${kind}`);
        primary.restart();
      }
    }
  },
);

testUnderLoad(
  "R40: blocking readers are terminated only when commits wait for their standby, and idle sessions never",
  UNLIMITED_STANDBY_DELAY,
  async ({ cluster, ledger, before }) => {
    const standbys = await bothStandbys(cluster);
    const [first] = standbys;
    using idle = await first.connect();
    using _readers = await blockReplay(before.primary, standbys, CONFLICTS.lock);
    const countReaders = "select count(*) from pg_stat_activity where state = 'idle in transaction'";

    // One stream breaks. The other standby still acknowledges commits, so the readers may stay.
    await before.primary.query(
      `select pg_terminate_backend(pid) from pg_stat_replication where usename = '${roleName(first.id)}'`,
    );
    await untilStatusMessage(cluster, first, /Queries on this standby are blocking WAL replay/);
    await ledger.untilAcknowledged(20);
    for (const standby of standbys) {
      assertEquals(await valueOn(standby, countReaders), "1");
    }

    // Both streams break, so commits wait until a reader is terminated.
    const sinceMs = performance.now();
    await before.primary.query("select pg_terminate_backend(pid) from pg_stat_replication");
    await reportDowntime(ledger, sinceMs, "both streams broken, both replays blocked");

    await idle.query("select 1");
    assertEquals((await cluster.untilWritable()).epoch, before.epoch);
  },
);

Deno.test("users may set hot_standby_feedback and the WAL timeouts, which have PostgreSQL's defaults", () =>
  withPgCluster({}, async (cluster) => {
    const [standby] = await bothStandbys(cluster);
    const settings =
      "select current_setting('hot_standby_feedback') || current_setting('wal_receiver_timeout') || current_setting('wal_sender_timeout')";
    assertEquals(await valueOn(standby, settings), "off1min1min");

    await runCtl(cluster, "config set hot_standby_feedback=true wal_receiver_timeout=2min wal_sender_timeout=3min");
    await until(async () => await valueOn(standby, settings) === "on2min3min" || null, {
      what: "the settings are applied",
    });

    await cluster.settled();
    assertNotMatch(cluster.cluster.output(), SETTINGS.overridden);
  }));
