// Tests that clients notice as little as possible when a standby lags, a node stops or the primary changes.

import { assert, assertEquals, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { messageOf, pause, present, systemClock, writeAll } from "../../../base/mod.ts";
import { rawTextOf } from "../../../pg/protocol/mod.ts";
import { print } from "../../kits/base/print.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, startup } from "../../kits/postgres/mod.ts";
import { connectByDirectTls, routerOf } from "../../kits/postgres/router_kit.ts";
import { runSteps } from "../../kits/postgres/scenario_kit.ts";
import {
  openTestSession,
  OVER_TLS,
  switchOverAndSettle,
  type TestSession,
  underPgbench,
  withSessionCluster,
} from "../../kits/postgres/session_kit.ts";
import { protocolMessage } from "../../kits/server/router/router_kit.ts";
import { ROUTER } from "../../wording/patterns/router.ts";

const SERVER_PORT = "select inet_server_port()";
const INSTALL_TIMEOUT_MS = 120_000;
const WRITE_30_MB = "select pg_logical_emit_message(true, 'lag', repeat('x', 30000000))";
const SWITCHOVERS = 50;

/** Waits until a query returns exactly `count` rows. */
async function untilRows(node: PgNode, sql: string, count: number): Promise<void> {
  await until(async () => (await node.queryLocally(sql)).rows.length === count || null, { what: `${sql}: ${count}` });
}

async function untilMoved(reader: TestSession, from: PgNode): Promise<void> {
  await until(async () => await reader.value(SERVER_PORT) !== `${from.port}` || null, { what: "the reader moves" });
}

/** Pauses WAL replay until `stack` is disposed of. */
async function pauseReplay(stack: AsyncDisposableStack, standby: PgNode): Promise<void> {
  await standby.queryLocally("select pg_wal_replay_pause()");
  stack.defer(async () => void await standby.queryLocally("select pg_wal_replay_resume()"));
}

/** Opens a read-only session on the given standby. It retries, because the read-only port uses the standbys in turn. */
function openReader(through: PgNode, standby: PgNode): Promise<TestSession> {
  return until(async () => {
    const session = await openTestSession(through.router.readOnly, OVER_TLS);
    if (await session.value(SERVER_PORT) === `${standby.port}`) return session;
    await session.client.end();
    return null;
  }, { what: "a reader reaches the standby" });
}

async function leavesLaggingStandby(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const lagging = present((await cluster.standbys())[0], "a standby");
  await using movable = await openReader(primary, lagging);
  await using unmovable = await openReader(primary, lagging);
  await using busy = await openReader(primary, lagging);

  // A session with an advisory lock cannot be migrated.
  await unmovable.value("select pg_advisory_lock(1)");
  await busy.value("begin");

  await using stack = new AsyncDisposableStack();
  await pauseReplay(stack, lagging);
  await movable.client.query("RESET ALL;CLOSE ALL; set work_mem = '9MB'");
  await primary.query(WRITE_30_MB);

  assertMatch(await unmovable.ended(), /no longer accepts read-only sessions.*advisory lock/);
  await untilMoved(movable, lagging);
  assertEquals(await movable.value("show work_mem"), "9MB");

  assertEquals(await busy.value(SERVER_PORT), `${lagging.port}`);
  await busy.value("commit");
  assertNotEquals(await busy.value(SERVER_PORT), `${lagging.port}`);
}

async function neverReadsOlderData(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [current, behind] = await cluster.standbys();
  assert(current && behind);
  await using reader = await openReader(primary, current);

  await behind.queryLocally("select pg_wal_replay_pause()");
  await untilRows(behind, "select 1 where pg_get_wal_replay_pause_state() = 'paused'", 1);
  await primary.query("create table recent as select 7; grant all on recent to app");
  await until(() => reader.value("table recent"), { what: "the reader sees the table" });

  // Maintenance evicts the reader, which then has to wait on the standby that is behind.
  await runCtl(cluster, `maintenance ${current.id} on`);
  await untilRows(behind, "select pid from pg_stat_activity where usename = 'app' and wait_event = 'PgSleep'", 1);
  const [value] = await Promise.all([
    reader.value("table recent"),
    behind.queryLocally("select pg_wal_replay_resume()"),
  ]);

  assertEquals([value, await reader.value(SERVER_PORT)], ["7", `${behind.port}`]);
  await runCtl(cluster, `maintenance ${current.id} off`);
}

async function movesAfterNewFunction(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standby = present((await cluster.standbys())[0], "a standby");
  await using idle = await openReader(primary, standby);
  await using busy = await openReader(primary, standby);
  await busy.value("begin");

  await runCtl(cluster, `maintenance ${standby.id} on`);
  // This move caches a search of the database, which the function then makes obsolete.
  await untilMoved(idle, standby);
  await primary.query("create function added() returns int language sql as 'select 1'");
  await untilRows(standby, "select oid from pg_proc where proname = 'added'", 1);

  await busy.value("commit");

  await untilMoved(busy, standby);
  await runCtl(cluster, `maintenance ${standby.id} off`);
}

async function movesWithoutAgent(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standby = present((await cluster.standbys())[0], "a standby");
  await using reader = await openReader(primary, standby);

  await standby.agent.terminate();
  await untilMoved(reader, standby);
  standby.restart();
}

async function leavesConnectionsToWriters(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standbys = await cluster.standbys();
  await using stack = new AsyncDisposableStack();
  const readers = [];
  for (let left = 120; left > 0; left--) readers.push(stack.use(await openTestSession(primary.router.readOnly)));

  // All standbys lag, so the readers fall back to the primary, which cannot accept all 120.
  for (const standby of standbys) await pauseReplay(stack, standby);
  await primary.query(WRITE_30_MB);

  await untilRows(primary, "select 1 from pg_stat_activity where usename = 'app' having count(*) > 30", 1);
  await primary.query("select pg_sleep(15)");

  for (const reader of readers) assertEquals(await reader.value("select 1"), "1");
  await using writer = await openTestSession(primary.router.readWrite);
  assertEquals(await writer.value("select count(*) < 60 from pg_stat_activity where usename = 'app'"), "true");
}

async function stopsLoopOfCancelledCommit(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const backend = "from pg_stat_activity where application_name = 'batch'";
  await using session = await openTestSession(primary.router.readWrite, { application_name: "batch" });
  await session.value("create table batches ()");
  {
    using frozen = new DisposableStack();
    for (const standby of await cluster.standbys()) frozen.adopt(standby, () => standby.thaw()).freezePostgres();
    const loop = "do $$ begin loop insert into batches default values; commit; perform pg_sleep(0.1); end loop; end $$";
    const failing = assertRejects(() => session.value(loop));
    await untilRows(primary, `select pg_cancel_backend(pid) ${backend} and wait_event = 'SyncRep'`, 1);
    await failing;
  }

  await untilRows(primary, `select pid ${backend}`, 0);
}

async function deliversResultAfterHalfClose(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  using connection = await connectByDirectTls(primary);
  await writeAll(connection, startup("postgres", "postgres"));
  const chunk = new Uint8Array(16_384);
  await connection.read(chunk);

  // Send a Query with a 16 MB result and a Terminate, and close the sending side.
  await writeAll(connection, protocolMessage("Q", "select repeat('x', 2000) from generate_series(1, 8000)\0"));
  await writeAll(connection, protocolMessage("X", ""));
  await connection.closeWrite();

  let tail = "";
  for (let size; (size = await connection.read(chunk).catch(() => null));) {
    tail = (tail + rawTextOf(chunk, 0, size)).slice(-100);
    // Read more slowly than the server writes.
    await pause(systemClock(), 5);
  }
  assertMatch(tail, /SELECT 8000/);
}

async function drainsOnStop(cluster: PgCluster): Promise<void> {
  const node = present((await cluster.standbys())[0], "a standby");
  await using idle = await openTestSession(node.router.readWrite, OVER_TLS);
  await using working = await openTestSession(node.router.readWrite, OVER_TLS);
  await using abandoned = await openTestSession(node.router.readWrite, OVER_TLS);
  await working.client.query("begin; create table drained ()");
  await abandoned.value("begin");

  const stopping = node.agent.terminate();

  assertMatch(await idle.ended(), ROUTER.stopping);
  assertEquals((await routerOf(node)).drained, true);
  await working.value("commit");
  for (const session of [working, abandoned]) assertMatch(await session.ended(), ROUTER.stopping);
  await stopping;
  node.restart();
  await (await cluster.settled()).primary.query("table drained");
}

async function announcesStopBeforeDrain(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  const standbys = await cluster.standbys();
  await using open = await openTestSession(primary.router.readWrite);
  await open.value("begin");

  const stopping = primary.agent.terminate();
  await until(async () => (await routerOf(primary)).drained || null, { what: "the router drains" });
  await Promise.all([stopping, ...standbys.map(({ agent }) => agent.terminate())]);

  for (const standby of standbys) standby.restart();
  // Longer than failover_timeout.
  await primary.query("select pg_sleep(15)");
  primary.restart();

  assertEquals((await cluster.settled()).epoch, epoch);
}

async function movesWithExtensions(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("create database extended");
  using admin = await primary.connect("extended");
  for (const name of ["pg_partman", "pgtap", "postgis"]) {
    await admin.query(`create extension ${name}`, INSTALL_TIMEOUT_MS);
  }

  await using stack = new AsyncDisposableStack();
  const sessions = [];
  for (const { router } of cluster.nodes) {
    sessions.push(stack.use(await openTestSession(router.readWrite, { database: "extended", ...OVER_TLS })));
  }

  await switchOverAndSettle(cluster);
  for (const session of sessions) assertEquals(await session.value("select st_x(st_point(1, 2))"), "1");
}

Deno.test("a transparent router:", (t) =>
  withSessionCluster({}, (cluster) =>
    runSteps(t, cluster, [
      ["a slow TLS client receives its whole result after a half-close", deliversResultAfterHalfClose],
      ["readers leave a lagging standby between transactions", leavesLaggingStandby],
      ["a moved reader waits until its new standby has replayed what it has seen", neverReadsOlderData],
      ["a reader moves although a function is created during its eviction", movesAfterNewFunction],
      ["readers move off a standby whose pgraft is stopped", movesWithoutAgent],
      ["readers of lagging standbys do not exhaust the primary's connections", leavesConnectionsToWriters],
      ["a loop stops when a cancelled commit has closed its connection", stopsLoopOfCancelledCommit],
      ["a node drains its router before it stops", drainsOnStop],
      ["stopping pgraft on all nodes during the primary's drain causes no failover", announcesStopBeforeDrain],
      ["idle sessions move with pg_partman, pgTAP and PostGIS installed", movesWithExtensions],
    ])));

Deno.test(`no login fails in ${SWITCHOVERS} switchovers under load`, () =>
  withSessionCluster({}, async (cluster) => {
    const failures: string[] = [];
    let logins = 0;
    let isDone = false;
    const logInRepeatedly = async (port: number): Promise<void> => {
      for (; !isDone; logins++) {
        try {
          await using session = await openTestSession(port, OVER_TLS);
          await session.value("select");
        } catch (error) {
          failures.push(`${port}: ${messageOf(error)}`);
        }
      }
    };

    const ports = [...cluster.nodes.map(({ router }) => router.readWrite), cluster.node(1).router.readOnly];
    const switching = underPgbench(cluster, async () => {
      for (let left = SWITCHOVERS; left > 0; left--) await switchOverAndSettle(cluster);
    }).finally(() => isDone = true);
    await Promise.all([switching, ...ports.map(logInRepeatedly)]);

    print(`${failures.length} of ${logins} logins failed`);
    assertEquals(failures, []);
  }));
