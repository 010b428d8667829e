/**
 * Tests `synchronous_mode = off`, in which commits wait for no standby and a failover can lose them.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { bothStandbys, untilFinding } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, post } from "../../kits/postgres/scenario_kit.ts";

/** How much WAL the standbys miss. It exceeds the test's `maximum_lag_on_failover`. */
const UNREPLICATED_BYTES = 1 << 20;

async function setClusterSettings(node: PgNode, cluster: Readonly<Record<string, string | number>>): Promise<void> {
  const answer = await post(node, "/v1/config", { cluster });
  assert(answer.kind === "ok", JSON.stringify(answer));
}

async function untilAsynchronous(cluster: PgCluster): Promise<void> {
  await until(async () => {
    const { sync } = await cluster.view();
    const { sync_rules } = await cluster.explain();
    return sync_rules.length === 1 && sync?.mode === "off" && sync.required === 0 || null;
  }, { what: "commits wait for no standby" });
}

/** Freezes the walsenders, so that the standbys miss all later WAL. */
async function freezeWalsenders(primary: PgNode): Promise<void> {
  const { rows } = await primary.queryLocally("select pid from pg_stat_replication");
  assertEquals(rows.length, 2);
  for (const [pid] of rows) Deno.kill(Number(pid), "SIGSTOP");
}

Deno.test("in mode off, a lost machine needs a forced failover, which maximum_lag_on_failover limits", () =>
  withPgCluster({}, async (cluster) => {
    // ctl talks to node 1, which must survive.
    await runCtl(cluster, "switchover --yes");
    const { primary, epoch } = await cluster.settled();
    await setClusterSettings(primary, { synchronous_mode: "off", maximum_lag_on_failover: "64kB" });
    await untilAsynchronous(cluster);

    await primary.query("create table t (id int, tail text)");
    await primary.query("insert into t values (1, '')");
    const [standby] = await cluster.standbys();
    assert(standby);
    await until(async () => {
      const { rows } = await standby.query("select count(*) from t");
      return rows[0]?.[0] === "1" || null;
    }, { what: "the standby has the first row" });

    // Row 2 reaches no standby. Each MD5 hash adds 32 bytes to it.
    await freezeWalsenders(primary);
    await primary.query(
      `insert into t select 2, string_agg(md5(n::text), '') from generate_series(1, ${UNREPLICATED_BYTES / 32}) as n`,
    );
    await until(async () => {
      const { rows } = await primary.query("select pg_current_wal_flush_lsn() - '0/0'::pg_lsn");
      const { primary: reported } = await cluster.view();
      const [high = "0", low = "0"] = reported?.lsn.split("/") ?? [];
      const reportedLsn = parseInt(high, 16) * 2 ** 32 + parseInt(low, 16);
      // Allow a margin, because the agent's probe keeps writing WAL.
      return reportedLsn >= Number(rows[0]?.[0]) - UNREPLICATED_BYTES / 2 || null;
    }, { what: "the cluster knows the primary's WAL position" });

    // Nothing happens automatically, and the operator has to accept both the data loss and the lag.
    await primary.kill();
    await untilFinding(cluster, /^(failover_deferred|commits_may_be_missing)$/);
    assertMatch((await tryCtl(cluster, "status")).out, /Power\s+it\s+off[^]*synchronous_commit/);
    assertMatch((await tryCtl(cluster, "failover --yes")).err, /--allow-data-loss/);
    assertMatch((await tryCtl(cluster, "failover --allow-data-loss --yes")).err, /exceeds maximum_lag_on_failover/);
    const forced = await tryCtl(cluster, "failover --allow-data-loss --ignore-lag --yes");
    assertEquals(forced.code, 0, forced.err);
    assertMatch(forced.err, /must be powered off/);

    const next = await cluster.untilWritable(epoch, CHANGE_TIMEOUT_MS);
    const { rows } = await next.primary.query("select id from t order by id");
    assertEquals(rows, [["1"]]);

    // The old primary gives up row 2 when it rejoins.
    primary.restart();
    await until(async () => {
      const { rows } = await primary.query("select id from t order by id");
      return JSON.stringify(rows) === `[["1"]]` || null;
    }, { what: "the old primary follows", timeoutMs: CHANGE_TIMEOUT_MS });

    await setClusterSettings(next.primary, { synchronous_mode: "quorum" });
    await cluster.settled();
    const [record] = await cluster.history();
    assertEquals(record?.kind, "forced");
  }));

Deno.test("R30: in mode off, unreachable nodes cause neither a failover nor fencing, and a crash loses no commit", () =>
  withPgCluster({}, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const standbys = await bothStandbys(cluster);
    const [firstStandby] = standbys;
    await setClusterSettings(primary, { synchronous_mode: "off", failover_timeout: "2s" });
    await untilAsynchronous(cluster);
    using session = await primary.connect();
    await session.query("create table t (id int)");

    // Each freeze lasts three times as long as failover_timeout.
    primary.freeze();
    await firstStandby.query("select pg_sleep(6)", CHANGE_TIMEOUT_MS);
    primary.thaw();
    await session.query("insert into t values (1)");

    for (const standby of standbys) standby.freeze();
    await session.query("select pg_sleep(6); insert into t values (2)", CHANGE_TIMEOUT_MS);
    for (const standby of standbys) standby.thaw();
    assertEquals((await cluster.untilWritable()).epoch, epoch);

    primary.killPostmaster();
    const next = await cluster.untilWritable(epoch);
    assertEquals((await next.primary.query("select count(*) from t")).rows, [["2"]]);
  }));

Deno.test("R30: in mode off, the primary keeps accepting writes after its agent has stopped cleanly", () =>
  withPgCluster({ flags: { "postgresql-on-stop": "keep" } }, async (cluster) => {
    const { primary } = await cluster.settled();
    await setClusterSettings(primary, { synchronous_mode: "off" });
    await untilAsynchronous(cluster);

    await primary.agent.terminate();
    await primary.query("create table kept ()");
  }));
