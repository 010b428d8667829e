// Steps that test session migration: the router moves idle sessions to the new primary during a planned change.

import { assert, assertEquals, assertMatch, assertNotEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { Socket } from "node:net";
import { present } from "../../../base/mod.ts";
import type { SessionJson } from "../../../server/health/schemas.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, type PgNode, requestCancel } from "../../kits/postgres/mod.ts";
import { readersOf, routedTo, writersOf } from "../../kits/postgres/router_kit.ts";
import type { ClusterStep } from "../../kits/postgres/scenario_kit.ts";
import {
  openTestSession,
  OVER_TLS,
  switchOverAndSettle,
  type TestSession,
  underPgbench,
} from "../../kits/postgres/session_kit.ts";
import { movesOrEndsAsDocumented } from "./states.ts";

const SERVER_PORT = "select inet_server_port()";
const PREPARED_QUERY = { name: "twice", text: "select 2 * $1::int", values: [21] };
const SESSION_STATE =
  `select concat_ws('|', current_user, session_user, current_setting('work_mem'), current_setting('TimeZone'),
  current_setting('app.tenant'), current_setting('application_name'), current_setting('app.empty'), (select ssl from pg_stat_ssl where pid = pg_backend_pid()))`;

async function anyStandby(cluster: PgCluster): Promise<PgNode> {
  return present((await cluster.standbys())[0], "a standby");
}

async function movesIdleSessions(cluster: PgCluster): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const sessions: TestSession[] = [];
  for (const [index, { router }] of cluster.nodes.entries()) {
    const options = { application_name: "shop", ...index > 0 && OVER_TLS };
    const session = stack.use(await openTestSession(router.readWrite, options));
    await session.client.query(
      `set work_mem = '7MB'; set timezone = 'Asia/Tokyo'; set app.tenant = 'ü${index}'; set app.empty = ''; set role reader`,
    );
    await session.value("prepare plus (int) as select $1 + 1");
    await session.value(PREPARED_QUERY);
    sessions.push(session);
  }

  // Sessions that have authenticated in other ways must be migrated too.
  const { readWrite } = cluster.node(1).router;
  const otherLogins = [
    stack.use(await openTestSession(readWrite, { user: "by_md5" })),
    stack.use(await openTestSession(readWrite, { user: "by_password", ...OVER_TLS })),
    stack.use(await openTestSession(readWrite, { user: "postgres" })),
  ];
  const before = await Promise.all(sessions.map((session) => session.value(SESSION_STATE)));

  await switchOverAndSettle(cluster);

  const { primary } = await cluster.settled();
  for (const session of [...sessions, ...otherLogins]) {
    // Signalling an unrelated backend does not affect a moved session.
    await session.value("select pg_terminate_backend(1)");
    assertEquals(await session.value(SERVER_PORT), `${primary.port}`);
  }

  for (const [index, session] of sessions.entries()) {
    assertEquals(await session.value(SESSION_STATE), before[index]);
    assertEquals(await session.value(PREPARED_QUERY), "42");
    assertEquals(await session.value("execute plus(1)"), "2");
    await assertRejects(() => session.value("set session authorization postgres"));
    await session.value("reset role");
    assertEquals(await session.value("select current_user"), "app");
  }
}

async function keepsUnloggedInRestart(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  await using session = await openTestSession((await anyStandby(cluster)).router.readWrite);
  await session.client.query("create unlogged table staged as select generate_series(1, 1000)");

  await runCtl(cluster, `restart ${primary.id} --in-place --yes`);

  assertEquals((await cluster.untilWritable(epoch)).primary, primary);
  assertEquals(await session.value("select count(*) from staged"), "1000");
  await session.client.query("drop table staged");
}

/** The table is empty when the session is inspected, and is filled while the routers wait for an open transaction. */
async function noticesLateUnloggedRows(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const { readWrite } = primary.router;
  await using reader = await openTestSession(readWrite, { application_name: "reader" });
  await using busy = await openTestSession(readWrite);
  await reader.client.query("create unlogged table late (n int)");
  await busy.value("begin");

  const switching = switchOverAndSettle(cluster);
  await untilValue(
    primary,
    "select count(*) from pg_stat_activity where application_name = 'reader' and state = 'idle' and query ~ 'the router inspects'",
    "1",
  );
  await primary.query("insert into late values (1)");
  await busy.value("commit");
  await switching;

  assertStringIncludes(await reader.ended(), "public.late");
  await (await cluster.settled()).primary.query("drop table late");
}

async function untilValue(node: PgNode, sql: string, expected: string): Promise<void> {
  await until(async () => (await node.query(sql)).rows[0]?.[0] === expected || null, { what: `${sql} is ${expected}` });
}

const COUNT_SLEEPING = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";

async function returnsReaders(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standbys = await cluster.standbys();
  const setMaintenance = async (onOrOff: string): Promise<void> => {
    for (const { id } of standbys) {
      await runCtl(cluster, `maintenance ${id} ${onOrOff}`);
    }
  };

  await setMaintenance("on");
  await until(async () => !(await routedTo(readersOf(primary))).isStandby || null, {
    what: "readers go to the primary",
  });

  await using stack = new AsyncDisposableStack();
  const open = async (): Promise<TestSession> => stack.use(await openTestSession(primary.router.readOnly));
  const [unmovable, ...readers] = [await open(), await open(), await open()];
  await unmovable.value("select pg_advisory_lock(1)");
  for (const reader of readers) {
    await reader.value("set work_mem = '9MB'");
    await assertRejects(() => reader.value("create table written ()"), Error, "read-only transaction");
  }

  await setMaintenance("off");
  for (const reader of readers) {
    await until(async () => await reader.value("select pg_is_in_recovery()") === "true" || null, {
      what: "the reader returns to a standby",
    });
    assertEquals(await reader.value("show work_mem"), "9MB");
  }
  assertEquals(await unmovable.value(SERVER_PORT), `${primary.port}`);
}

async function showsClientAddresses(cluster: PgCluster): Promise<void> {
  const standby = await anyStandby(cluster);
  const stream = (): Socket => {
    const socket = new Socket();
    const connect = socket.connect.bind(socket);
    return Object.assign(socket, {
      connect: (port: number, host: string) => connect({ port, host, localAddress: "127.0.0.77" }),
    });
  };
  const options = { stream, application_name: "afar", ...OVER_TLS };
  await using _session = await openTestSession(standby.router.readWrite, options);

  const response = await cluster.node(1).agent.client.request("GET", "/v1/sessions");
  assert(response.kind === "ok");
  const { sessions } = response.value as { sessions: SessionJson[] };
  const { client, router } = present(sessions.find(({ application }) => application === "afar"), "the session");
  assertEquals([client, router], ["127.0.0.77", "127.0.0.1"]);

  await assertRejects(() => openTestSession(standby.router.readWrite, { ...options, password: "wrong" }));
  await until(() => /code=router_login_failed.*127\.0\.0\.77/.test(standby.agent.output()) || null, {
    what: "the failure is logged",
  });
}

async function survivesDryRuns(cluster: PgCluster): Promise<void> {
  const { readWrite } = cluster.node(1).router;
  await using idle = await openTestSession(readWrite);
  await using large = await openTestSession(readWrite);
  await using migration = await openTestSession(readWrite);
  const read = { name: "read", text: "select * from columns" };
  await migration.client.query("create table columns as select 1 as n");
  await idle.value(read);
  await large.value({ name: "large", text: `select 1 -- ${"x".repeat(17e6)}` });

  await migration.client.query("begin; lock table columns");
  const dryRun = (): Promise<string> => runCtl(cluster, "switchover --dry-run");
  assertStringIncludes(await dryRun(), "1 would be moved");

  await migration.client.query("commit");
  assertEquals(await idle.value(read), "1");
  assertEquals(await large.value("show lock_timeout"), "0");
  assertStringIncludes(await dryRun(), "1 × a session that has too many parameters or prepared statements");
}

async function keepsCancelKeys(cluster: PgCluster): Promise<void> {
  using connection = await connectPostgres({ address: writersOf(cluster.node(1)) });
  await switchOverAndSettle(cluster);
  const { primary } = await cluster.settled();

  const sleeping = assertRejects(() => connection.query("select pg_sleep(600)", 60_000));
  await untilValue(primary, COUNT_SLEEPING, "1");
  await requestCancel(writersOf(cluster.node(2)), connection.cancelKey);
  assertMatch(String(await sleeping), /canceling statement due to user request/);
}

async function outlivesRollingRestart(cluster: PgCluster): Promise<void> {
  await using reader = await openTestSession(cluster.node(1).router.readOnly);
  await reader.value(PREPARED_QUERY);
  const pid = await reader.value("select pg_backend_pid()");

  await underPgbench(cluster, async () => {
    await runCtl(cluster, "config set max_connections=120");
    await runCtl(cluster, "restart --all --yes");
  });

  assertEquals(await reader.value("show max_connections"), "120");
  assertNotEquals(await reader.value("select pg_backend_pid()"), pid);
  assertEquals(await reader.value(PREPARED_QUERY), "42");
}

async function refusesWrongPassword(cluster: PgCluster): Promise<void> {
  const { readWrite } = cluster.node(1).router;
  for (const wrong of [{ password: "wrong" }, { user: "nobody" }]) {
    await assertRejects(
      () => openTestSession(readWrite, { ...OVER_TLS, ...wrong }),
      Error,
      "password authentication failed",
    );
  }
}

async function followsPasswordChange(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const logIn = async (password: string): Promise<void> => {
    await using _session = await openTestSession(primary.router.readWrite, { ...OVER_TLS, user: "rotated", password });
  };

  await primary.query("create role rotated login password 'first'");
  await logIn("first");
  await assertRejects(() => logIn("second"), Error, "password authentication failed");

  await primary.query("alter role rotated password 'second'");
  await assertRejects(() => logIn("first"), Error, "password authentication failed");
  await logIn("second");
}

async function endsInFailover(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await using session = await openTestSession((await anyStandby(cluster)).router.readWrite);
  await session.value("begin");

  primary.freeze();
  await assertRejects(() => session.value("commit"), Error, "the connection to the server was lost");
  primary.thaw();
}

/** The node flags that these steps need. */
export const SESSION_FLAGS = {
  "router-session-settings": "app.tenant",
  // A busy machine may take long over a short transaction.
  "router-hold-timeout": "2500",
  // The sessions of many databases must not end for lack of time to search those.
  "router-quiet-timeout": "10s",
  "router-wait-timeout": "60s",
};

export const BASIC_SESSION_STEPS: readonly ClusterStep[] = [
  ["a wrong password is rejected when the router terminates TLS", refusesWrongPassword],
  ["a new password applies at once, although the router has cached the old verifier", followsPasswordChange],
  ["idle sessions move with their role, settings and statements", movesIdleSessions],
];

/** Steps that check what happens to sessions when the primary changes. */
export const SESSION_STEPS: readonly ClusterStep[] = [
  ["each kind of session state is migrated or terminates the session, as documented", movesOrEndsAsDocumented],
  ["a restart in place keeps unlogged rows and their session (R42)", keepsUnloggedInRestart],
  ["unlogged rows that are inserted after the inspection also terminate a session", noticesLateUnloggedRows],
  ["readers can't write on the primary, and return to the standbys", returnsReaders],
  ["sessions and failed logins show the client's own address", showsClientAddresses],
  ["a dry run terminates no session, and reflects changes since the previous one", survivesDryRuns],
  ["a cancel request reaches a moved session through another router", keepsCancelKeys],
  [
    "pgbench sees no error in a switchover",
    (cluster) => underPgbench(cluster, () => switchOverAndSettle(cluster)),
    "pgbench",
  ],
  ["writers and readers survive a rolling restart", outlivesRollingRestart, "pgbench"],
  ["a failover ends sessions with an error", endsInFailover],
];
