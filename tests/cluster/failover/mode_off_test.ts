/**
 * Tests `synchronous_mode = off`, in which commits wait for no standby and a failover can lose them.
 *
 * The steps of each test run in order on a cluster of three nodes. An agent is a node's pgraft process. An epoch is the
 * term of one primary: `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all standbys
 * stream. `runCtl()` runs `pgraft ctl` and expects success, while `tryCtl()` returns any outcome.
 *
 * Rule R30 in docs/internals/rules.md: in this mode an unreachable primary is never replaced automatically, and never
 * fences itself by rejecting clients.
 *
 * @module
 */
import { assertEquals, assertGreaterOrEqual, assertMatch } from "@std/assert";
import { parseLsn, present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { bothStandbys, untilFinding } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, post, runSteps } from "../../kits/postgres/scenario_kit.ts";

const MAXIMUM_LAG = "64kB";
/** How much WAL the standbys miss, which is far more than `MAXIMUM_LAG`. */
const UNREPLICATED_BYTES = 1024 * 1024;
const MD5_HEX_BYTES = 32;

const FAILOVER_TIMEOUT = "2s";
/** Takes three times as long as `FAILOVER_TIMEOUT`. */
const OUTLAST_FAILOVER_TIMEOUT = "select pg_sleep(6)";

const SELECT_IDS = "select id from t order by id";

async function setClusterSettings(node: PgNode, cluster: Readonly<Record<string, string | number>>): Promise<void> {
  const response = await post(node, "/v1/config", { cluster });
  assertEquals(response.kind, "ok", JSON.stringify(response));
}

async function untilAsynchronous(cluster: PgCluster): Promise<void> {
  await until(async () => {
    const { sync } = await cluster.view();
    const { sync_rules } = await cluster.explain();
    // While the mode changes, the old rule and the new one both apply.
    assertEquals(sync_rules.length, 1);
    assertEquals(sync?.mode, "off");
    assertEquals(sync?.required, 0);
  }, { what: "commits wait for no standby" });
}

/** Creates the table `t` with row 1, and waits until a standby has it. */
async function commitReplicatedRow(cluster: PgCluster, primary: PgNode): Promise<void> {
  await primary.query("create table t (id int, tail text)");
  await primary.query("insert into t values (1, '')");
  const standby = present((await cluster.standbys())[0], "a standby");
  await until(async () => assertEquals((await standby.query(SELECT_IDS)).rows, [["1"]]), {
    what: "the standby has the first row",
  });
}

/** Freezes both walsenders, commits the large row 2, and waits until the cluster knows how far the standbys lag. */
async function commitUnreplicatedRow(cluster: PgCluster, primary: PgNode): Promise<void> {
  const { rows: walsenders } = await primary.queryLocally("select pid from pg_stat_replication");
  assertEquals(walsenders.length, 2);
  for (const [pid] of walsenders) Deno.kill(Number(pid), "SIGSTOP");

  const hashCount = UNREPLICATED_BYTES / MD5_HEX_BYTES;
  await primary.query(
    `insert into t select 2, string_agg(md5(n::text), '') from generate_series(1, ${hashCount}) as n`,
  );

  await until(async () => {
    const { rows } = await primary.query("select pg_current_wal_flush_lsn() - '0/0'::pg_lsn");
    const flushedLsn = Number(rows[0]?.[0]);
    const reportedLsn = parseLsn((await cluster.view()).primary?.lsn ?? "") ?? 0;
    // Allow a margin, because the agent's probe keeps writing WAL.
    assertGreaterOrEqual(reportedLsn, flushedLsn - UNREPLICATED_BYTES / 2);
  }, { what: "the cluster knows the primary's WAL position" });
}

Deno.test("in mode off, when the primary's machine is lost with an unreplicated row", async (t) => {
  await withPgCluster({}, async (cluster) => {
    // ctl talks to node 1, which must survive.
    await runCtl(cluster, "switchover --yes");
    const { primary, epoch } = await cluster.settled();
    await setClusterSettings(primary, { synchronous_mode: "off", maximum_lag_on_failover: MAXIMUM_LAG });
    await untilAsynchronous(cluster);
    await commitReplicatedRow(cluster, primary);
    await commitUnreplicatedRow(cluster, primary);
    await primary.kill();

    await runSteps(t, cluster, [
      ["the cluster asks the operator instead of failing over", async () => {
        // A finding is the code with which the cluster explains its state.
        await untilFinding(cluster, /^(failover_deferred|commits_may_be_missing)$/);

        assertMatch((await tryCtl(cluster, "status")).out, /Power\s+it\s+off[^]*synchronous_commit/);
      }],
      ["a failover needs --allow-data-loss", async () => {
        const { err } = await tryCtl(cluster, "failover --yes");

        assertMatch(err, /--allow-data-loss/);
      }],
      ["a failover is refused beyond maximum_lag_on_failover", async () => {
        const { err } = await tryCtl(cluster, "failover --allow-data-loss --yes");

        // The standbys lack 1 MB of WAL, and the limit is 64 kB.
        assertMatch(err, /exceeds maximum_lag_on_failover/);
      }],
      ["--ignore-lag forces the failover, with a warning about the old primary", async () => {
        const { code, err } = await tryCtl(cluster, "failover --allow-data-loss --ignore-lag --yes");

        assertEquals(code, 0, err);
        assertMatch(err, /must be powered off/);
      }],
      ["the new primary lacks the unreplicated row", async () => {
        const next = await cluster.untilWritable(epoch, CHANGE_TIMEOUT_MS);

        // Row 1 was replicated, and row 2 was not.
        assertEquals((await next.primary.query(SELECT_IDS)).rows, [["1"]]);
      }],
      ["the old primary gives up that row when it rejoins", async () => {
        primary.restart();

        await until(async () => assertEquals((await primary.query(SELECT_IDS)).rows, [["1"]]), {
          what: "the old primary follows",
          timeoutMs: CHANGE_TIMEOUT_MS,
        });
      }],
      ["the cluster returns to mode quorum", async () => {
        const next = await cluster.untilWritable(epoch);

        await setClusterSettings(next.primary, { synchronous_mode: "quorum" });

        await cluster.settled();
      }],
      ["the history records the failover as forced", async () => {
        const [newestChange] = await cluster.history();

        assertEquals(newestChange?.kind, "forced");
      }],
    ]);
  });
});

Deno.test("in mode off, the cluster does nothing that could lose a commit", async (t) => {
  await withPgCluster({}, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const standbys = await bothStandbys(cluster);
    await setClusterSettings(primary, { synchronous_mode: "off", failover_timeout: FAILOVER_TIMEOUT });
    await untilAsynchronous(cluster);
    // A failover, or a primary that fences itself, would end this session.
    using session = await primary.connect();
    await session.query("create table t (id int)");

    await runSteps(t, cluster, [
      ["a primary that was unreachable keeps accepting writes", async () => {
        primary.freeze();
        await standbys[0].query(OUTLAST_FAILOVER_TIMEOUT, CHANGE_TIMEOUT_MS);
        primary.thaw();

        await session.query("insert into t values (1)");
      }],
      ["a primary keeps accepting writes while both standbys are unreachable", async () => {
        for (const standby of standbys) standby.freeze();

        await session.query(`${OUTLAST_FAILOVER_TIMEOUT}; insert into t values (2)`, CHANGE_TIMEOUT_MS);

        for (const standby of standbys) standby.thaw();
      }],
      ["neither outage has caused a failover", async () => {
        assertEquals((await cluster.untilWritable()).epoch, epoch);
      }],
      ["a crash of the primary's PostgreSQL loses neither row", async () => {
        primary.killPostmaster();
        const next = await cluster.untilWritable(epoch);

        assertEquals((await next.primary.query("select count(*) from t")).rows, [["2"]]);
      }],
    ]);
  });
});

Deno.test("in mode off, the primary keeps accepting writes after its agent has stopped cleanly", async () => {
  await withPgCluster({ flags: { "postgresql-on-stop": "keep" } }, async (cluster) => {
    const { primary } = await cluster.settled();
    await setClusterSettings(primary, { synchronous_mode: "off" });
    await untilAsynchronous(cluster);

    await primary.agent.terminate();

    // This would throw if the primary had stopped, or rejected clients.
    await primary.query("create table kept ()");
  });
});
