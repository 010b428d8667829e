// Steps of router_test.ts and smoke_test.ts for logins and session migration.
//
// The router is pgraft's proxy on each node. Before a planned change of primary it inspects each session, by querying
// its state, and then moves it to the new primary. A session that it cannot move is ended. Sessions log in as `app`
// unless a step says otherwise. The steps run in order, and those of one group share their sessions.

import { assertEquals, assertMatch, assertNotEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { Socket } from "node:net";
import { present } from "../../../base/mod.ts";
import type { SessionJson } from "../../../server/health/schemas.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, requestCancel } from "../../kits/postgres/mod.ts";
import { readersOf, routedTo, writersOf } from "../../kits/postgres/router_kit.ts";
import {
  anyStandby,
  serverPortOf,
  untilSqlIsTrue,
  untilStatementSleeps,
  untilTrue,
} from "../../kits/postgres/router_step_kit.ts";
import { runSteps } from "../../kits/postgres/scenario_kit.ts";
import {
  openTestSession,
  OVER_TLS,
  switchOverAndSettle,
  type TestSession,
  underPgbench,
} from "../../kits/postgres/session_kit.ts";

/** The node flags that these steps need. */
export const SESSION_FLAGS = {
  "router-session-settings": "app.tenant",
  // A busy machine may take long over a short transaction.
  "router-hold-timeout": "2500",
  // The router searches each session's database for custom settings. With many databases, that needs more time.
  "router-quiet-timeout": "10s",
  "router-wait-timeout": "60s",
};

const AUTHENTICATION_FAILED = "password authentication failed";
/** The driver prepares a query with a name only once for each session. */
const TWICE_21 = { name: "twice", text: "select 2 * $1::int", values: [21] };
const SESSION_STATE = `select concat_ws('|',
  current_user, session_user, current_setting('work_mem'), current_setting('TimeZone'), current_setting('app.tenant'),
  current_setting('application_name'), current_setting('app.empty'),
  (select ssl from pg_stat_ssl where pid = pg_backend_pid()))`;

async function logInOverTls(port: number, credentials: { user?: string; password?: string }): Promise<void> {
  await using _session = await openTestSession(port, { ...OVER_TLS, ...credentials });
}

async function rejectsWrongPassword(cluster: PgCluster): Promise<void> {
  const port = cluster.node(1).router.readWrite;

  await assertRejects(() => logInOverTls(port, { password: "wrong" }), Error, AUTHENTICATION_FAILED);
}

async function rejectsUnknownRole(cluster: PgCluster): Promise<void> {
  const port = cluster.node(1).router.readWrite;

  await assertRejects(() => logInOverTls(port, { user: "nobody" }), Error, AUTHENTICATION_FAILED);
}

async function followsPasswordChange(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const logIn = (password: string): Promise<void> =>
    logInOverTls(primary.router.readWrite, { user: "rotated", password });
  await primary.query("create role rotated login password 'first'");
  await logIn("first");
  await assertRejects(() => logIn("second"), Error, AUTHENTICATION_FAILED);

  await primary.query("alter role rotated password 'second'");

  await assertRejects(() => logIn("first"), Error, AUTHENTICATION_FAILED);
  await logIn("second");
}

/** Opens a session with a role, settings and prepared statements on each router. All but the first use TLS. */
async function openSessionsWithState(cluster: PgCluster, stack: AsyncDisposableStack): Promise<TestSession[]> {
  const sessions: TestSession[] = [];
  for (const { id, router } of cluster.nodes) {
    const tls = id === 1 ? {} : OVER_TLS;
    const session = stack.use(await openTestSession(router.readWrite, { application_name: "shop", ...tls }));
    await session.client.query(
      `set work_mem = '7MB'; set timezone = 'Asia/Tokyo'; set app.tenant = 'ü${id}'; set app.empty = '';
      set role reader`,
    );
    await session.value("prepare plus_one (int) as select $1 + 1");
    await session.value(TWICE_21);
    sessions.push(session);
  }
  return sessions;
}

async function runIdleSessionSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const sessions = await openSessionsWithState(cluster, stack);
  const port = cluster.node(1).router.readWrite;
  await using byMd5 = await openTestSession(port, { user: "by_md5" });
  await using byClearText = await openTestSession(port, { user: "by_password", ...OVER_TLS });
  await using byTrust = await openTestSession(port, { user: "postgres" });
  const readStates = (): Promise<string[]> => Promise.all(sessions.map((session) => session.value(SESSION_STATE)));
  const statesBefore = await readStates();

  await runSteps(t, cluster, [
    ["a switchover moves idle sessions, however they have authenticated", async () => {
      await switchOverAndSettle(cluster);

      const { primary } = await cluster.settled();
      for (const session of [...sessions, byMd5, byClearText, byTrust]) {
        // PID 1 is no backend, so this does nothing. The router must not end a session for the text of its SQL.
        await session.value("select pg_terminate_backend(1)");
        assertEquals(await serverPortOf(session), primary.port);
      }
    }],

    ["moved sessions keep their role and settings", async () => {
      assertEquals(await readStates(), statesBefore);
    }],

    ["moved sessions keep their prepared statements", async () => {
      for (const session of sessions) {
        assertEquals(await session.value(TWICE_21), "42");
        assertEquals(await session.value("execute plus_one(1)"), "2");
      }
    }],

    ["moved sessions cannot become a superuser", async () => {
      for (const session of sessions) await assertRejects(() => session.value("set session authorization postgres"));
    }],

    ["RESET ROLE returns a moved session to its login role", async () => {
      for (const session of sessions) {
        await session.value("reset role");

        assertEquals(await session.value("select current_user"), "app");
      }
    }],
  ]);
}

/** Runs the quick steps: logins, and one switchover with idle sessions. */
export async function runBasicSessionSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await runSteps(t, cluster, [
    ["a wrong password is rejected when the router terminates TLS", rejectsWrongPassword],
    ["an unknown role is rejected like a wrong password", rejectsUnknownRole],
    ["a new password applies at once, although the router has cached the old verifier", followsPasswordChange],
  ]);
  await runIdleSessionSteps(t, cluster);
}

async function keepsUnloggedRowsInRestart(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  await using session = await openTestSession((await anyStandby(cluster)).router.readWrite);
  await session.client.query("create unlogged table staged as select generate_series(1, 1000)");

  await runCtl(cluster, `restart ${primary.id} --in-place --yes`);

  const after = await cluster.untilWritable(epoch);
  assertEquals(after.primary, primary);
  assertEquals(await session.value("select count(*) from staged"), "1000");
  await session.client.query("drop table staged");
}

/** A switchover loses unlogged rows, so a session that could see any is ended instead of moved. */
async function noticesLateUnloggedRows(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await using reader = await openTestSession(primary.router.readWrite, { application_name: "reader" });
  await using blocker = await openTestSession(primary.router.readWrite);
  await reader.client.query("create unlogged table late (n int)");
  // The switchover waits for this transaction.
  await blocker.value("begin");

  const switchover = switchOverAndSettle(cluster);
  await untilSqlIsTrue(
    primary,
    `select count(*) = 1 from pg_stat_activity
    where application_name = 'reader' and state = 'idle' and query ~ 'the router inspects'`,
  );
  await primary.query("insert into late values (1)");
  await blocker.value("commit");
  await switchover;

  assertStringIncludes(await reader.ended(), "public.late");
  await (await cluster.settled()).primary.query("drop table late");
}

/** Readers, the clients of the read-only port, go to the primary while all standbys are in maintenance. */
async function runReaderFallbackSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standbys = await cluster.standbys();
  for (const { id } of standbys) await runCtl(cluster, `maintenance ${id} on`);
  await untilTrue("readers go to the primary", async () => !(await routedTo(readersOf(primary))).isStandby);

  await using unmovable = await openTestSession(primary.router.readOnly);
  await using first = await openTestSession(primary.router.readOnly);
  await using second = await openTestSession(primary.router.readOnly);
  const readers = [first, second];
  await unmovable.value("select pg_advisory_lock(1)");
  for (const reader of readers) await reader.value("set work_mem = '9MB'");

  await runSteps(t, cluster, [
    ["readers cannot write on the primary", async () => {
      for (const reader of readers) {
        await assertRejects(() => reader.value("create table written ()"), Error, "read-only transaction");
      }
    }],

    ["readers move with their settings from the primary to a standby that becomes available", async () => {
      for (const { id } of standbys) await runCtl(cluster, `maintenance ${id} off`);

      for (const reader of readers) {
        await untilTrue("it is on a standby", async () => await reader.value("select pg_is_in_recovery()") === "true");
        assertEquals(await reader.value("show work_mem"), "9MB");
      }
    }],

    ["a reader with an advisory lock stays on the primary", async () => {
      assertEquals(await serverPortOf(unmovable), primary.port);
    }],
  ]);
}

const CLIENT_ADDRESS = "127.0.0.77";

/** Returns a socket for node-postgres that connects from `CLIENT_ADDRESS`. */
function createClientSocket(): Socket {
  const socket = new Socket();
  const connect = socket.connect.bind(socket);
  return Object.assign(socket, {
    connect: (port: number, host: string) => connect({ port, host, localAddress: CLIENT_ADDRESS }),
  });
}

const REMOTE_CLIENT = { stream: createClientSocket, application_name: "remote", ...OVER_TLS };

async function listsClientAddress(cluster: PgCluster): Promise<void> {
  const standby = await anyStandby(cluster);
  await using _session = await openTestSession(standby.router.readWrite, REMOTE_CLIENT);

  const { sessions } = await cluster.node(1).agent.client.read<{ sessions: SessionJson[] }>("/v1/sessions");

  const listed = present(sessions.find(({ application }) => application === "remote"), "the session");
  assertEquals(listed.client, CLIENT_ADDRESS);
  assertEquals(listed.router, "127.0.0.1");
}

async function logsClientAddress(cluster: PgCluster): Promise<void> {
  const { agent, router } = await anyStandby(cluster);

  await assertRejects(() => openTestSession(router.readWrite, { ...REMOTE_CLIENT, password: "wrong" }));

  const logLine = new RegExp(`code=router_login_failed.*${RegExp.escape(CLIENT_ADDRESS)}`);
  await untilTrue("the failure is logged", () => logLine.test(agent.output()));
}

/** A dry run inspects sessions as a switchover does. That must do no harm even to those that are hard to inspect. */
async function runDryRunSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const port = cluster.node(1).router.readWrite;
  await using reader = await openTestSession(port);
  await using oversized = await openTestSession(port);
  await using locker = await openTestSession(port);
  const preparedRead = { name: "read", text: "select * from columns" };
  await locker.client.query("create table columns as select 1 as n");
  await reader.value(preparedRead);
  // The router reads at most 16 MB of a session's state.
  await oversized.value({ name: "large", text: `select 1 -- ${"x".repeat(17_000_000)}` });

  await runSteps(t, cluster, [
    ["a dry run completes while the table of a prepared statement is locked", async () => {
      await locker.client.query("begin; lock table columns");

      const dryRun = await runCtl(cluster, "switchover --dry-run");

      assertStringIncludes(dryRun, "1 would be moved");
      await locker.client.query("commit");
    }],

    ["the dry run has left the sessions as they were", async () => {
      assertEquals(await reader.value(preparedRead), "1");
      // The inspection sets lock_timeout for itself.
      assertEquals(await oversized.value("show lock_timeout"), "0");
    }],

    ["a later dry run reports the session with too much state", async () => {
      const dryRun = await runCtl(cluster, "switchover --dry-run");

      assertStringIncludes(dryRun, "1 × a session that has too many parameters or prepared statements");
    }],
  ]);
}

async function keepsCancelKeys(cluster: PgCluster): Promise<void> {
  using connection = await connectPostgres({ address: writersOf(cluster.node(1)) });
  await switchOverAndSettle(cluster);
  const { primary } = await cluster.settled();
  const queryTimeoutMs = 60_000;
  const error = assertRejects(() => connection.query("select pg_sleep(600)", queryTimeoutMs));
  await untilStatementSleeps(primary);

  await requestCancel(writersOf(cluster.node(2)), connection.cancelKey);

  assertMatch(String(await error), /canceling statement due to user request/);
}

/** `underPgbench()` fails if one of pgbench's clients gets an error, or one of their rows is lost. */
function hidesSwitchoverFromPgbench(cluster: PgCluster): Promise<void> {
  return underPgbench(cluster, () => switchOverAndSettle(cluster));
}

async function keepsSessionsInRollingRestart(cluster: PgCluster): Promise<void> {
  await using reader = await openTestSession(cluster.node(1).router.readOnly);
  await reader.value(TWICE_21);
  const pidBefore = await reader.value("select pg_backend_pid()");

  await underPgbench(cluster, async () => {
    await runCtl(cluster, "config set max_connections=120");
    await runCtl(cluster, "restart --all --yes");
  });

  // The reader has a new backend on a restarted server, and still has its statement.
  assertEquals(await reader.value("show max_connections"), "120");
  assertNotEquals(await reader.value("select pg_backend_pid()"), pidBefore);
  assertEquals(await reader.value(TWICE_21), "42");
}

async function endsSessionInFailover(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await using session = await openTestSession((await anyStandby(cluster)).router.readWrite);
  await session.value("begin");

  primary.freeze();

  await assertRejects(() => session.value("commit"), Error, "the connection to the server was lost");
  primary.thaw();
}

/** Runs the slower steps. A step that names "pgbench" is skipped without that program. */
export async function runSessionSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await runSteps(t, cluster, [
    ["a restart in place keeps a session with unlogged rows (R42)", keepsUnloggedRowsInRestart],
    ["unlogged rows that are inserted after the inspection still end a session", noticesLateUnloggedRows],
  ]);
  await runReaderFallbackSteps(t, cluster);
  await runSteps(t, cluster, [
    ["the list of sessions shows the client's own address beside the router's", listsClientAddress],
    ["a failed login is logged with the client's own address", logsClientAddress],
  ]);
  await runDryRunSteps(t, cluster);
  await runSteps(t, cluster, [
    ["a cancel request reaches a moved session through another router", keepsCancelKeys],
    ["pgbench sees no error in a switchover", hidesSwitchoverFromPgbench, "pgbench"],
    ["a rolling restart keeps the sessions of both ports", keepsSessionsInRollingRestart, "pgbench"],
    ["a failover ends a session with an error", endsSessionInFailover],
  ]);
}
