// Cache warming loads the primary's most used pages, its hot set, into the standbys' shared buffers, so that a new
// primary does not start with a cold cache. Here the hot set is the table `orders` in the database `shop`.
//
// The steps of the first test share a cluster of three nodes and run in order. A restart empties a standby's shared
// buffers, and a low postgresql.warming_max_rate then keeps it loading for as long as a step needs.

import { assert, assertEquals, assertMatch, assertNotEquals, assertStringIncludes } from "@std/assert";
import { readdir } from "node:fs/promises";
import { basename, join } from "node:path";
import { present } from "../../../base/mod.ts";
import type { WarmingJson } from "../../../server/platform/http/schemas.ts";
import { withTempDirectory } from "../../kits/base/directory.ts";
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
  underLoad,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { orderedSteps, type Step } from "../../kits/steps.ts";
import { WEB_UI } from "../../wording/patterns/web_ui.ts";

/** The size of `orders`. At 8 kB a block, that is 24 MB. */
const TABLE_BLOCKS = 3000;
/** Covers the pause between two scans of the hot set, and its loading. */
const WARMING_TIMEOUT_MS = 180_000;
/** Each round holds the lock for 0.2 s. The number is arbitrary. */
const LOCK_ROUNDS = 15;
const UNLIMITED_RATE = "0";

/** Asserts that the standby reports over 90 % of the hot set as loaded, and has all of `orders` in its buffers. */
async function assertWarm(cluster: PgCluster, standby: PgNode): Promise<void> {
  const { share } = await untilWarming(cluster, standby, "loaded");
  assert(present(share, "a share") > 0.9, `The share is ${share}`);
  assertEquals(await bufferedBlocks(standby), TABLE_BLOCKS);
}

async function assertNotWarmed(cluster: PgCluster, standby: PgNode): Promise<void> {
  assertEquals(await warmingOf(cluster, standby), null);
  assertEquals(await bufferedBlocks(standby), 0);
}

/** Leaves warming on, and both standbys warm. */
async function testEnabling(step: Step, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [standby, nofailoverStandby] = await cluster.standbys();
  assert(standby && nofailoverStandby);
  await runCtl(cluster, `node tags ${nofailoverStandby.id} nofailover=true`);

  await step("is off by default", () => assertNotWarmed(cluster, standby));

  await step("loads the hot set on a standby once it is enabled", async () => {
    // This is `pgraft ctl database warm shop`.
    await runDocumented(cluster, docBlock("docs/operate/cache-warming.md#warm"));

    await assertWarm(cluster, standby);
  });

  await step("skips a standby that may not become the primary", () => assertNotWarmed(cluster, nofailoverStandby));

  await step("skips the primary", async () => assertEquals(await warmingOf(cluster, primary), null));

  await step("shows at least 90 % in the status column WARM", async () => {
    assertMatch(await runCtl(cluster, "status"), /WARM\n(?:.*\n)*.*standby.* (?:9\d|100) %/);
  });

  await step("shows at least 0.9 in the standby's metrics", async () => {
    const { out } = await runMain(["ctl", "--api", ctlSocketOf(cluster, standby.id), "metrics"]);

    assertMatch(out, /^pgraft_postgresql_hot_set_ratio\S* (?:0\.9|1)/m);
  });

  await step("includes a standby once its nofailover tag is removed", async () => {
    await runCtl(cluster, `node tags ${nofailoverStandby.id} nofailover=false`);

    await assertWarm(cluster, nofailoverStandby);
  });
}

async function testRollingRestart(step: Step, cluster: PgCluster): Promise<void> {
  await step("delays the switchover of a rolling restart until the new primary is warm", async () => {
    // The table's 24 MB take about 12 s to load, so the restart has to wait.
    await setRate(cluster, "2MB");

    const { code, err } = await tryCtl(cluster, "restart --all --yes");

    assertEquals(code, 0, err);
    assertMatch(err, /Warming.* \d+ %/);
    assertEquals(await bufferedBlocks((await cluster.settled()).primary), TABLE_BLOCKS);
  });
}

async function testColdStandby(step: Step, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await queryShop(primary, readRepeatedly("orders"));
  const standby = present((await cluster.standbys())[0], "a standby");
  // The table's 24 MB take about six minutes to load, so the standby stays cold during these steps.
  await setRate(cluster, "64kB");

  await step("is no longer reported as loaded after a restart", async () => {
    await completeMemberTask(cluster, standby, "restart");

    assertNotEquals((await warmingOf(cluster, standby))?.state, "loaded");
    await untilWarming(cluster, standby, "loading");
  });

  await testWebUi(step, primary, standby);

  await step("is promoted by a manual switchover, with only a warning", async () => {
    const { code, err } = await tryCtl(cluster, `switchover ${standby.id} --yes`);

    assertEquals(code, 0, err);
    assertMatch(err, /hot pages/);
    assertEquals((await cluster.settled()).primary.id, standby.id);
  });
}

async function testWebUi(step: Step, primary: PgNode, loadingStandby: PgNode): Promise<void> {
  await using browser = await startBrowser();
  const tab = await openWebUi(browser, primary);

  await step("is shown as loading in the web UI", async () => {
    await showView(tab, `node/${loadingStandby.id}`);

    await tab.untilText(".view", /Hot pages in memory\s*\d+ %, loading/);
  });

  await step("adds a warning to the web UI's plan for a switchover", async () => {
    const overview = "";
    await showView(tab, overview);

    assertMatch(await planAction(tab, WEB_UI.switchoverButton), /may have cold caches/);
  });

  await step("causes no script error in the web UI", () => assertEquals(scriptErrors(tab), []));
}

/** Enables warming for a second database, `scratch`, and restarts both standbys so that they are loading. */
async function startLoadingOnBothStandbys(cluster: PgCluster, primary: PgNode): Promise<void> {
  const standbys = await cluster.standbys();
  await runCtl(cluster, "database create scratch");
  await runCtl(cluster, "database warm scratch");
  await queryShop(primary, readRepeatedly("orders"), "checkpoint");
  for (const standby of standbys) await completeMemberTask(cluster, standby, "restart");
  for (const standby of standbys) await untilWarming(cluster, standby, "loading");
}

/** `underLoad()` keeps clients writing, and checks at the end that no acknowledged row is lost. */
async function testDisturbedLoading(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const step = orderedSteps(t);
  // The table's 24 MB take about 24 s to load, so the steps begin while the standbys are loading.
  await setRate(cluster, "1MB");

  await underLoad(cluster, async (scenario) => {
    const { primary } = scenario.before;
    await startLoadingOnBothStandbys(cluster, primary);

    await step("the table can be locked repeatedly", async () => {
      for (let round = 0; round < LOCK_ROUNDS; round++) {
        await queryShop(primary, "begin; lock table orders; select pg_switch_wal(); select pg_sleep(0.2); commit");
      }
    });

    await step("tables can be rewritten, truncated and dropped", async () => {
      await queryShop(primary, "vacuum full orders", createTable("items"), "truncate items", "drop table items");
    });

    await step("a warmed database can be copied, renamed and dropped", async () => {
      await primary.query("create database copy template scratch", CHANGE_TIMEOUT_MS);
      await primary.query("alter database scratch rename to former");
      await primary.query("drop database former", CHANGE_TIMEOUT_MS);
    });

    await step("a crashed primary is replaced", async () => {
      await primary.kill();

      await untilFailedOver(scenario);
      primary.restart();
    });
  });
}

/** Replaces `shop` with a copy of the same name, and makes the copy's table hot. */
async function replaceShop(primary: PgNode): Promise<void> {
  await primary.query("create database restored template shop", CHANGE_TIMEOUT_MS);
  await primary.query("drop database shop", CHANGE_TIMEOUT_MS);
  await primary.query("alter database restored rename to shop");
  await queryShop(primary, readRepeatedly("orders"), "checkpoint");
}

async function testChangingHotSet(step: Step, cluster: PgCluster): Promise<void> {
  await setRate(cluster, UNLIMITED_RATE);
  const { primary } = await cluster.settled();

  await step("follows the hot set of a new primary", async () => {
    await queryShop(primary, readRepeatedly("orders"));

    for (const standby of await cluster.standbys()) await untilTableIsBuffered(standby);
  });

  // An earlier step has left this database.
  await primary.query("drop database copy", CHANGE_TIMEOUT_MS);

  await step("follows a database that is replaced under its name", async () => {
    await replaceShop(primary);
    const standby = present((await cluster.standbys())[0], "a standby");
    await untilCaughtUp(standby, primary);

    await restartWithEmptyBuffers(cluster, standby);

    await untilTableIsBuffered(standby);
  });
}

Deno.test("cache warming", (t) =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const step = orderedSteps(t);
    await createHotSet(cluster);

    await testEnabling(step, cluster);
    await testRollingRestart(step, cluster);

    const coldStandby = needing("of a standby that is still cold", "chromium");
    const hasPassed = await t.step({ ...coldStandby, fn: (t) => testColdStandby(orderedSteps(t), cluster) });
    assert(hasPassed || coldStandby.ignore);

    assert(await t.step("loses no acknowledged row if it is disturbed:", (t) => testDisturbedLoading(t, cluster)));
    await testChangingHotSet(step, cluster);

    await step("is turned off by dropping pg_prewarm", async () => {
      // This drops pg_prewarm, which `database warm` created in `shop`.
      await runDocumented(cluster, docBlock("docs/operate/cache-warming.md#off"));

      await until(async () => assert((await cluster.view()).members.every(({ warming }) => !warming)), {
        what: "no node shows warming",
        timeoutMs: WARMING_TIMEOUT_MS,
      });
    });
  }));

/** Creates a private PostgreSQL installation that lacks pg_buffercache, and returns its bin directory. */
async function installWithoutBuffercache(root: string): Promise<string> {
  await Deno.chmod(root, 0o755);
  const binDir = await makeInstallation(root);
  for (const path of await readdir(root, { recursive: true })) {
    // Some folders are links into the system's installation, which must stay intact.
    const isPrivate = (await Deno.realPath(join(root, path, ".."))).startsWith(root);
    if (isPrivate && basename(path).startsWith("pg_buffercache")) await Deno.remove(join(root, path));
  }
  return binDir;
}

Deno.test("enabling cache warming without pg_buffercache", (t) =>
  withTempDirectory(async (root) => {
    const flags = { ...LONG_TIMEOUT_FLAGS, "postgresql-bin-dir": await installWithoutBuffercache(root) };

    await withPgCluster({ size: 2, flags }, async (cluster) => {
      await t.step("fails with the name of the missing package", async () => {
        const { code, err } = await tryCtl(cluster, "database warm postgres");

        assertEquals(code, 1);
        assertStringIncludes(err, "postgresql-contrib");
      });

      await t.step("leaves the cluster writable", async () => {
        assertEquals((await cluster.view()).service?.writable, true);
      });
    });
  }));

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

/** Returns what the status says about a node's warming; null if the node is not being warmed. */
async function warmingOf(cluster: PgCluster, node: PgNode): Promise<WarmingJson | null> {
  return (await cluster.view()).members.find(({ id }) => id === node.id)?.warming ?? null;
}

function untilWarming(cluster: PgCluster, node: PgNode, state: WarmingJson["state"]): Promise<WarmingJson> {
  return until(async () => {
    const warming = await warmingOf(cluster, node);
    return warming?.state === state ? warming : null;
  }, { what: `the warming of node ${node.id} is ${state}`, timeoutMs: WARMING_TIMEOUT_MS });
}

function untilTableIsBuffered(standby: PgNode): Promise<void> {
  return until(async () => assert(await bufferedBlocks(standby) >= TABLE_BLOCKS), {
    what: `node ${standby.id} has loaded the hot set`,
    timeoutMs: WARMING_TIMEOUT_MS,
  });
}

function setRate(cluster: PgCluster, rate: string): Promise<string> {
  return runCtl(cluster, `config set postgresql.warming_max_rate=${rate}`);
}

/** Runs a `pgraft ctl` command line of the documentation. */
function runDocumented(cluster: PgCluster, command: string): Promise<string> {
  return runCtl(cluster, command.replace("pgraft ctl ", ""));
}

/** Without the restartpoint, the standby would fill its buffers by replaying the table's WAL again. */
async function restartWithEmptyBuffers(cluster: PgCluster, standby: PgNode): Promise<void> {
  await standby.query("checkpoint");
  await completeMemberTask(cluster, standby, "restart");
}

/** Creates `orders`, which ends up hot on the primary, and in no standby's buffers. */
async function createHotSet(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await runCtl(cluster, "database create shop");
  await queryShop(primary, "create extension pg_buffercache", createTable("orders"), "vacuum freeze", "checkpoint");
  for (const standby of await cluster.standbys()) {
    await until(() => queryShop(standby, "table orders limit 1"), { what: "the table is replayed" });
    await restartWithEmptyBuffers(cluster, standby);
  }
  await queryShop(primary, readRepeatedly("orders"));
}

async function untilCaughtUp(standby: PgNode, primary: PgNode): Promise<void> {
  const [[lsn] = []] = (await primary.query("select pg_current_wal_lsn()")).rows;
  await until(async () => (await standby.query(`select where pg_last_wal_replay_lsn() >= '${lsn}'`)).rows[0] ?? null, {
    what: "the standby has caught up",
  });
}
