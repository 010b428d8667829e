// Cache warming loads the primary's most used pages, its hot set, into the standbys' shared buffers. The steps share
// one cluster and run in order. The hot set is the table `orders` in the database `shop`.

import { assert, assertEquals, assertMatch, assertNotEquals, assertStringIncludes } from "@std/assert";
import { readdir } from "node:fs/promises";
import { basename, join } from "node:path";
import { present } from "../../../base/mod.ts";
import type { WarmingJson } from "../../../server/platform/http/schemas.ts";
import { startBrowser } from "../../kits/browser/browser.ts";
import { openWebUi, planAction, scriptErrors, showView } from "../../kits/browser/page_kit.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { makeInstallation } from "../../kits/postgres/installation.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import {
  CHANGE_TIMEOUT_MS,
  completeMemberTask,
  LONG_TIMEOUT_FLAGS,
  testOnCluster,
  underLoad,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";
import { WEB_UI } from "../../wording/patterns/web_ui.ts";

const TABLE_BLOCKS = 3000;
/** Longer than the pause between two scans, and a load. */
const WARMING_TIMEOUT_MS = 180_000;
const CHURN_ROUNDS = 15;

/** Returns SQL for a table with one row per block. */
function createTable(name: string): string {
  return `create table ${name} (id int, filler text) with (fillfactor = 10);
    insert into ${name} select id, repeat('x', 1000) from generate_series(1, ${TABLE_BLOCKS}) as id`;
}

/** Returns SQL that makes a table's pages hot. */
function readRepeatedly(table: string): string {
  return `select count(*) from ${table};`.repeat(3);
}

/** Runs statements in the database `shop`, and returns the first value of the last one. */
async function queryShop(node: PgNode, ...statements: string[]): Promise<string> {
  using connection = await node.connect("shop");
  let value = "";
  for (const statement of statements) value = (await connection.query(statement, CHANGE_TIMEOUT_MS)).rows[0]?.[0] ?? "";
  return value;
}

/** Counts the blocks of `orders` in the node's shared buffers. */
async function bufferedBlocks(node: PgNode): Promise<number> {
  const sql =
    "select count(*) from pg_buffercache where relfilenode = pg_relation_filenode('orders') and relforknumber = 0" +
    " and reldatabase = (select oid from pg_database where datname = current_database())";
  return Number(await queryShop(node, sql));
}

async function warmingOf(cluster: PgCluster, node: PgNode): Promise<WarmingJson | null> {
  return (await cluster.view()).members.find(({ id }) => id === node.id)?.warming ?? null;
}

function untilWarming(cluster: PgCluster, node: PgNode, state: WarmingJson["state"]): Promise<WarmingJson> {
  return until(async () => {
    const warming = await warmingOf(cluster, node);
    return warming?.state === state ? warming : null;
  }, { what: `the warming of node ${node.id} is ${state}`, timeoutMs: WARMING_TIMEOUT_MS });
}

async function assertWarm(cluster: PgCluster, standby: PgNode): Promise<void> {
  const { share } = await untilWarming(cluster, standby, "loaded");
  assert(present(share, "a share") > 0.9, `The share is ${share}`);
  assertEquals(await bufferedBlocks(standby), TABLE_BLOCKS);
}

async function assertWebUiShowsLoading(primary: PgNode, standby: PgNode): Promise<void> {
  await using browser = await startBrowser();
  const tab = await openWebUi(browser, primary);
  await showView(tab, `node/${standby.id}`);
  await tab.untilText(".view", /Hot pages in memory\s*\d+ %, loading/);
  await showView(tab, "");
  assertMatch(await planAction(tab, WEB_UI.switchoverButton), /may have cold caches/);
  assertEquals(scriptErrors(tab), []);
}

function setRate(cluster: PgCluster, rate: string): Promise<string> {
  return runCtl(cluster, `config set postgresql.warming_max_rate=${rate}`);
}

testOnCluster("cache warming:", {}, [
  ["is off by default, and once enabled skips a standby with the nofailover tag", async (cluster) => {
    const { primary } = await cluster.settled();
    const [first, second] = await cluster.standbys();
    const [standby, excluded] = [present(first, "a standby"), present(second, "another standby")];
    await runCtl(cluster, "database create shop");
    await queryShop(primary, "create extension pg_buffercache", createTable("orders"), "vacuum freeze", "checkpoint");

    // After a restart, a standby replays from its last restartpoint.
    for (const node of [standby, excluded]) {
      await until(() => queryShop(node, "table orders limit 1"), { what: "the table is replayed" });
      await node.query("checkpoint");
      await completeMemberTask(cluster, node, "restart");
    }

    await queryShop(primary, readRepeatedly("orders"));
    await runCtl(cluster, `node tags ${excluded.id} nofailover=true`);
    assertEquals([await warmingOf(cluster, standby), await bufferedBlocks(standby)], [null, 0]);

    await runCtl(cluster, docBlock("docs/operate/cache-warming.md#warm").replace("pgraft ctl ", ""));
    await assertWarm(cluster, standby);
    assertEquals([await warmingOf(cluster, excluded), await bufferedBlocks(excluded)], [null, 0]);
    assertEquals(await warmingOf(cluster, primary), null);
    assertMatch(await runCtl(cluster, "status"), /WARM\n(?:.*\n)*.*standby.* (?:9\d|100) %/);
    const { out } = await runMain(["ctl", "--api", ctlSocketOf(cluster, standby.id), "metrics"]);
    assertMatch(out, /^pgraft_postgresql_hot_set_ratio\S* (?:0\.9|1)/m);

    await runCtl(cluster, `node tags ${excluded.id} nofailover=false`);
    await assertWarm(cluster, excluded);
  }],

  ["a rolling restart switches over only after the standbys have loaded the hot set", async (cluster) => {
    await setRate(cluster, "2MB");

    const { code, err } = await tryCtl(cluster, "restart --all --yes");
    assertEquals(code, 0, err);
    assertMatch(err, /Warming.* \d+ %/);
    assertEquals(await bufferedBlocks((await cluster.settled()).primary), TABLE_BLOCKS);
  }],

  ["a manual switchover to a cold standby warns, and does not wait for its loading", async (cluster) => {
    const { primary } = await cluster.settled();
    await queryShop(primary, readRepeatedly("orders"));
    const target = present((await cluster.standbys())[0], "a standby");

    // At this rate the restarted standby is still loading during the switchover.
    await setRate(cluster, "64kB");
    await completeMemberTask(cluster, target, "restart");
    assertNotEquals((await warmingOf(cluster, target))?.state, "loaded");
    await untilWarming(cluster, target, "loading");
    await assertWebUiShowsLoading(primary, target);

    const { code, err } = await tryCtl(cluster, `switchover ${target.id} --yes`);
    assertEquals(code, 0, err);
    assertMatch(err, /hot pages/);
    assertEquals((await cluster.settled()).primary.id, target.id);
  }, "chromium"],

  ["DDL succeeds while standbys are loading, and a crash of the primary loses no commit", async (cluster) => {
    await setRate(cluster, "1MB");
    await underLoad(cluster, async (fault) => {
      const { primary } = fault.before;
      const standbys = await cluster.standbys();
      await runCtl(cluster, "database create scratch");
      await runCtl(cluster, "database warm scratch");
      await queryShop(primary, readRepeatedly("orders"), "checkpoint");
      for (const standby of standbys) await completeMemberTask(cluster, standby, "restart");
      for (const standby of standbys) await untilWarming(cluster, standby, "loading");

      // Lock, rewrite and drop what the standbys are loading.
      for (let round = 0; round < CHURN_ROUNDS; round++) {
        await queryShop(primary, "begin; lock table orders; select pg_switch_wal(); select pg_sleep(0.2); commit");
      }
      await queryShop(primary, "vacuum full orders", createTable("items"), "truncate items", "drop table items");
      await primary.query("create database copy template scratch", CHANGE_TIMEOUT_MS);
      await primary.query("alter database scratch rename to former");
      await primary.query("drop database former", CHANGE_TIMEOUT_MS);

      await primary.kill();
      await untilFailedOver(fault);
      primary.restart();
    });

    await setRate(cluster, "0");
    const { primary } = await cluster.settled();
    await queryShop(primary, readRepeatedly("orders"));
    for (const standby of await cluster.standbys()) {
      await until(async () => await bufferedBlocks(standby) >= TABLE_BLOCKS || null, {
        what: `node ${standby.id} has loaded the new primary's hot set`,
        timeoutMs: WARMING_TIMEOUT_MS,
      });
    }
  }],

  ["a database that is replaced under its name is warmed again", async (cluster) => {
    const { primary } = await cluster.settled();
    await primary.query("drop database copy", CHANGE_TIMEOUT_MS);
    await primary.query("create database restored template shop", CHANGE_TIMEOUT_MS);
    await primary.query("drop database shop", CHANGE_TIMEOUT_MS);
    await primary.query("alter database restored rename to shop");
    await queryShop(primary, readRepeatedly("orders"), "checkpoint");

    const standby = present((await cluster.standbys())[0], "a standby");
    const [[lsn] = []] = (await primary.query("select pg_current_wal_lsn()")).rows;
    await until(
      async () => (await standby.query(`select where pg_last_wal_replay_lsn() >= '${lsn}'`)).rows[0] ?? null,
      {
        what: "the checkpoint is replayed",
      },
    );
    await standby.query("checkpoint");
    await completeMemberTask(cluster, standby, "restart");

    await until(async () => await bufferedBlocks(standby) >= TABLE_BLOCKS || null, {
      what: "the standby has loaded the new database's hot set",
      timeoutMs: WARMING_TIMEOUT_MS,
    });
  }],

  ["dropping the extension turns warming off", async (cluster) => {
    await runCtl(cluster, docBlock("docs/operate/cache-warming.md#off").replace("pgraft ctl ", ""));
    await until(async () => (await cluster.view()).members.every(({ warming }) => !warming) || null, {
      what: "no node shows warming",
      timeoutMs: WARMING_TIMEOUT_MS,
    });
  }],
]);

Deno.test("without pg_buffercache, the command names the package, and the cluster stays healthy", async () => {
  const root = await Deno.makeTempDir({ prefix: "pgraft-installation-" });
  try {
    await Deno.chmod(root, 0o755);
    const binDir = await makeInstallation(root);
    for (const path of await readdir(root, { recursive: true })) {
      const isOwnLink = await Deno.realPath(join(root, path, "..")).then((parent) => parent.startsWith(root));
      if (isOwnLink && basename(path).startsWith("pg_buffercache")) await Deno.remove(join(root, path));
    }

    await withPgCluster(
      { size: 2, flags: { ...LONG_TIMEOUT_FLAGS, "postgresql-bin-dir": binDir } },
      async (cluster) => {
        const { code, err } = await tryCtl(cluster, "database warm postgres");
        assertEquals(code, 1);
        assertStringIncludes(err, "postgresql-contrib");
        assertEquals((await cluster.view()).service?.writable, true);
      },
    );
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});
