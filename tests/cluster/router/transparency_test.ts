// Clients must notice as little as possible when a standby lags, a node stops or the primary changes.
//
// The router is pgraft's proxy on each node. A reader is a session on its read-only port, which leads to the standbys.
// When a standby lags or is in maintenance, the router moves its readers to another server between transactions. The
// agent is a node's pgraft process; stopping it leaves PostgreSQL running. The steps of the first test share a cluster
// of three nodes and run in order, and those of one group also share their sessions.
// `serverPortOf()` tells which node's PostgreSQL a session is on, and `ended()` returns the error that has ended it.

import { assert, assertEquals, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { messageOf, pause, systemClock, writeAll } from "../../../base/mod.ts";
import { rawTextOf } from "../../../pg/protocol/mod.ts";
import { print } from "../../kits/base/print.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, startup } from "../../kits/postgres/mod.ts";
import { connectByDirectTls, routerOf, untilRouter } from "../../kits/postgres/router_kit.ts";
import {
  anyStandby,
  bothStandbys,
  freezeStandbys,
  repeatDuring,
  serverPortOf,
  untilSqlIsTrue,
  untilTrue,
} from "../../kits/postgres/router_step_kit.ts";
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

/** Writes 30 MB of WAL. A standby that does not replay it lags by more than `router.max_lag`, 16 MB. */
const EXCEED_MAX_LAG = "select pg_logical_emit_message(true, 'lag', repeat('x', 30000000))";
const CREATE_EXTENSION_TIMEOUT_MS = 120_000;

Deno.test("a transparent router:", (t) =>
  withSessionCluster({}, async (cluster) => {
    await runSteps(t, cluster, [
      ["a slow TLS client receives its whole result after a half-close", deliversResultAfterHalfClose],
    ]);
    await runLaggingStandbySteps(t, cluster);
    await runSteps(t, cluster, [
      ["a moved reader waits until its new standby has replayed what it has seen", neverReadsOlderData],
      ["a reader moves although a function is created while it is due to", movesAfterNewFunction],
      ["a reader moves off a standby whose agent is stopped", movesWithoutAgent],
      ["readers of lagging standbys do not exhaust the primary's connections", leavesConnectionsToWriters],
      ["a loop of commits stops when the wait of one is canceled", stopsLoopAfterCanceledCommit],
    ]);
    await runStoppingNodeSteps(t, cluster);
    await runSteps(t, cluster, [
      ["stopping all agents during the primary's drain causes no failover", announcesStopBeforeDrain],
      ["idle sessions move with pg_partman, pgTAP and PostGIS installed", movesWithExtensions],
    ]);
  }));

/** Opens a reader on the given standby. It retries, because the read-only port uses the standbys in turn. */
function openReader({ through, on }: { through: PgNode; on: PgNode }): Promise<TestSession> {
  return until(async () => {
    const session = await openTestSession(through.router.readOnly, OVER_TLS);
    if (await serverPortOf(session) === on.port) return session;
    await session.client.end();
    return null;
  }, { what: "a reader reaches the standby" });
}

function untilMovedOff(standby: PgNode, reader: TestSession): Promise<void> {
  return untilTrue("the reader moves", async () => await serverPortOf(reader) !== standby.port);
}

/** Pauses WAL replay until the result is disposed of. */
async function pauseReplay(standby: PgNode): Promise<AsyncDisposable> {
  await standby.queryLocally("select pg_wal_replay_pause()");
  return { [Symbol.asyncDispose]: async () => void await standby.queryLocally("select pg_wal_replay_resume()") };
}

/** Reads more slowly than a server writes, until the connection ends. Returns the last 100 bytes. */
async function readTailSlowly(connection: Deno.TlsConn): Promise<string> {
  const chunk = new Uint8Array(16_384);
  let tail = "";
  while (true) {
    const size = await connection.read(chunk).catch(() => null);
    if (!size) return tail;
    tail = (tail + rawTextOf(chunk, 0, size)).slice(-100);
    await pause(systemClock(), 5);
  }
}

async function deliversResultAfterHalfClose(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  using connection = await connectByDirectTls(primary);
  // This role needs no password, so the first response completes the login.
  await writeAll(connection, startup("postgres", "postgres"));
  await connection.read(new Uint8Array(16_384));

  // Send a Query with a 16 MB result and a Terminate, and close the sending side.
  await writeAll(connection, protocolMessage("Q", "select repeat('x', 2000) from generate_series(1, 8000)\0"));
  await writeAll(connection, protocolMessage("X", ""));
  await connection.closeWrite();

  const tail = await readTailSlowly(connection);
  // This is the command tag, which follows the last of the 8000 rows.
  assertMatch(tail, /SELECT 8000/);
}

async function runLaggingStandbySteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const lagging = await anyStandby(cluster);
  await using idle = await openReader({ through: primary, on: lagging });
  await using unmovable = await openReader({ through: primary, on: lagging });
  await using busy = await openReader({ through: primary, on: lagging });
  await unmovable.value("select pg_advisory_lock(1)");
  await busy.value("begin");

  await using _paused = await pauseReplay(lagging);
  // The first two statements are what a connection pool sends between its users.
  await idle.client.query("RESET ALL;CLOSE ALL; set work_mem = '9MB'");
  await primary.query(EXCEED_MAX_LAG);

  await runSteps(t, cluster, [
    ["a reader on a lagging standby is ended if its advisory lock keeps it from moving", async () => {
      assertMatch(await unmovable.ended(), /no longer accepts read-only sessions.*advisory lock/);
    }],

    ["an idle reader leaves a lagging standby with its settings", async () => {
      await untilMovedOff(lagging, idle);

      assertEquals(await idle.value("show work_mem"), "9MB");
    }],

    ["a reader leaves a lagging standby only when its transaction ends", async () => {
      assertEquals(await serverPortOf(busy), lagging.port);

      await busy.value("commit");

      assertNotEquals(await serverPortOf(busy), lagging.port);
    }],
  ]);
}

async function neverReadsOlderData(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [current, behind] = await bothStandbys(cluster);
  await using reader = await openReader({ through: primary, on: current });
  await behind.queryLocally("select pg_wal_replay_pause()");
  await untilSqlIsTrue(behind, "select pg_get_wal_replay_pause_state() = 'paused'");
  await primary.query("create table recent as select 7; grant all on recent to app");
  await until(() => reader.value("table recent"), { what: "the reader sees the table" });

  // The reader moves to the standby that lacks the table, where the router makes its backend sleep.
  await runCtl(cluster, `maintenance ${current.id} on`);
  await untilSqlIsTrue(
    behind,
    "select count(*) = 1 from pg_stat_activity where usename = 'app' and wait_event = 'PgSleep'",
  );
  const [value] = await Promise.all([
    reader.value("table recent"),
    behind.queryLocally("select pg_wal_replay_resume()"),
  ]);

  // Had the query run before the replay, it would have failed for lack of the table.
  assertEquals(value, "7");
  assertEquals(await serverPortOf(reader), behind.port);
  await runCtl(cluster, `maintenance ${current.id} off`);
}

/** Before a move, the router searches the database's functions for custom settings, and caches the result. */
async function movesAfterNewFunction(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standby = await anyStandby(cluster);
  await using idle = await openReader({ through: primary, on: standby });
  await using busy = await openReader({ through: primary, on: standby });
  await busy.value("begin");

  // The first move fills the cache, which the new function then makes obsolete.
  await runCtl(cluster, `maintenance ${standby.id} on`);
  await untilMovedOff(standby, idle);
  await primary.query("create function added() returns int language sql as 'select 1'");
  await untilSqlIsTrue(standby, "select count(*) = 1 from pg_proc where proname = 'added'");

  await busy.value("commit");

  await untilMovedOff(standby, busy);
  await runCtl(cluster, `maintenance ${standby.id} off`);
}

async function movesWithoutAgent(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standby = await anyStandby(cluster);
  await using reader = await openReader({ through: primary, on: standby });

  await standby.agent.terminate();

  await untilMovedOff(standby, reader);
  standby.restart();
}

/** If all standbys lag, readers move to the primary, but only until half of its 100 connections are in use. */
async function leavesConnectionsToWriters(cluster: PgCluster): Promise<void> {
  // More than the primary could take.
  const readerCount = 120;
  const appSessions = "pg_stat_activity where usename = 'app'";
  const { primary } = await cluster.settled();
  const standbys = await cluster.standbys();
  await using stack = new AsyncDisposableStack();
  const readers = [];
  while (readers.length < readerCount) readers.push(stack.use(await openTestSession(primary.router.readOnly)));

  for (const standby of standbys) stack.use(await pauseReplay(standby));
  await primary.query(EXCEED_MAX_LAG);
  // Wait until the moves are well under way, and then give the router time to overdo them.
  await untilSqlIsTrue(primary, `select count(*) > 30 from ${appSessions}`);
  await primary.query("select pg_sleep(15)");

  for (const reader of readers) assertEquals(await reader.value("select 1"), "1");
  await using writer = await openTestSession(primary.router.readWrite);
  const sessionsOnPrimary = Number(await writer.value(`select count(*) from ${appSessions}`));
  // The bound is half of the connections, and a margin.
  assert(sessionsOnPrimary < 60, `${sessionsOnPrimary} sessions are on the primary`);
}

/** The router disconnects a client whose commit no standby has confirmed. Its backend must not keep committing. */
async function stopsLoopAfterCanceledCommit(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const backend = "pg_stat_activity where application_name = 'batch'";
  const loop = "do $$ begin loop insert into batches default values; commit; perform pg_sleep(0.1); end loop; end $$";
  await using session = await openTestSession(primary.router.readWrite, { application_name: "batch" });
  await session.value("create table batches ()");
  using frozen = await freezeStandbys(cluster);
  // Not awaited yet: the loop's first commit waits for the frozen standbys.
  const loopFails = assertRejects(() => session.value(loop));

  // This cancels the commit as soon as it waits for the standbys.
  await untilSqlIsTrue(primary, `select pg_cancel_backend(pid) from ${backend} and wait_event = 'SyncRep'`);
  await loopFails;
  frozen.dispose();

  await untilSqlIsTrue(primary, `select count(*) = 0 from ${backend}`);
}

/** A stopping node drains its router: it accepts no new client, and gives open transactions a few seconds. */
async function runStoppingNodeSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const node = await anyStandby(cluster);
  await using idle = await openTestSession(node.router.readWrite, OVER_TLS);
  await using working = await openTestSession(node.router.readWrite, OVER_TLS);
  await using abandoned = await openTestSession(node.router.readWrite, OVER_TLS);
  await working.client.query("begin; create table drained ()");
  await abandoned.value("begin");
  // Not awaited yet: the first four steps run while the node stops.
  const stopping = node.agent.terminate();

  await runSteps(t, cluster, [
    ["a stopping node ends an idle session with the reason", async () => {
      assertMatch(await idle.ended(), ROUTER.stopping);
    }],

    ["a stopping node reports its router as drained", async () => {
      assertEquals((await routerOf(node)).drained, true);
    }],

    ["a stopping node lets a transaction commit before it ends that session", async () => {
      await working.value("commit");

      assertMatch(await working.ended(), ROUTER.stopping);
    }],

    ["a stopping node eventually ends a transaction that does not finish", async () => {
      assertMatch(await abandoned.ended(), ROUTER.stopping);
    }],

    ["the table that was committed during the drain exists afterwards", async () => {
      await stopping;
      node.restart();
      const { primary } = await cluster.settled();

      await primary.query("table drained");
    }],
  ]);
}

/** The primary's node must tell the others that its stop is planned before it drains, while they can still hear it. */
async function announcesStopBeforeDrain(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  const standbys = await cluster.standbys();
  // This transaction prolongs the drain.
  await using session = await openTestSession(primary.router.readWrite);
  await session.value("begin");

  const stopping = primary.agent.terminate();
  await untilRouter(primary, "the router drains", ({ drained }) => drained);
  await Promise.all([stopping, ...standbys.map(({ agent }) => agent.terminate())]);

  // The standbys' agents have a quorum without the primary's for longer than failover_timeout, which is 10 seconds.
  for (const standby of standbys) standby.restart();
  await primary.query("select pg_sleep(15)");
  primary.restart();

  // A failover would have increased the epoch.
  assertEquals((await cluster.settled()).epoch, epoch);
}

/** These extensions have many functions, none of which may make the router think that a session cannot move. */
async function movesWithExtensions(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("create database extended");
  using admin = await primary.connect("extended");
  for (const name of ["pg_partman", "pgtap", "postgis"]) {
    await admin.query(`create extension ${name}`, CREATE_EXTENSION_TIMEOUT_MS);
  }
  await using stack = new AsyncDisposableStack();
  const sessions = [];
  for (const { router } of cluster.nodes) {
    sessions.push(stack.use(await openTestSession(router.readWrite, { database: "extended", ...OVER_TLS })));
  }

  await switchOverAndSettle(cluster);

  for (const session of sessions) assertEquals(await session.value("select st_x(st_point(1, 2))"), "1");
}

const SWITCHOVERS = 50;

Deno.test(`no login fails in ${SWITCHOVERS} switchovers under load`, () =>
  withSessionCluster({}, async (cluster) => {
    const ports = [...cluster.nodes.map(({ router }) => router.readWrite), cluster.node(1).router.readOnly];
    const failures: string[] = [];
    let attempts = 0;
    const logIn = async (port: number): Promise<void> => {
      attempts += 1;
      try {
        await using session = await openTestSession(port, OVER_TLS);
        await session.value("select");
      } catch (error) {
        failures.push(`${port}: ${messageOf(error)}`);
      }
    };

    const switchovers = underPgbench(cluster, async () => {
      for (let count = 0; count < SWITCHOVERS; count++) await switchOverAndSettle(cluster);
    });
    await repeatDuring(switchovers, ...ports.map((port) => () => logIn(port)));

    print(`${failures.length} of ${attempts} logins failed`);
    assertEquals(failures, []);
  }));
