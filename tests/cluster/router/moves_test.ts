// Edge cases of session migration. The router, pgraft's proxy, moves its sessions to the new primary in a switchover:
//
// 1. It inspects each idle session, by querying its settings, prepared statements and cursors. It also searches the
//    definitions in the session's database for the names of custom settings, which PostgreSQL does not list.
// 2. It waits for open transactions and cursors, and pauses the sessions.
// 3. It restores them on the new primary. A prepared statement that it cannot restore exactly is stale: its first use
//    fails, which makes most drivers prepare it again, and a second use ends the session.
//
// The steps share a cluster of three nodes and run in order, but none depends on another. `value()` returns a query's
// first value as text, and `ended()` the error with which a session ends. `assertOnPrimary()` queries a session and
// asserts that the current primary answers, so after a switchover it shows that the session has moved.

import { assert, assertEquals, assertMatch, assertRejects, assertStringIncludes } from "@std/assert";
import postgres from "postgres";
import { messageOf, numbersBetween } from "../../../base/mod.ts";
import { print } from "../../kits/base/print.ts";
import { until } from "../../kits/nodes/mod.ts";
import { valueOn } from "../../kits/postgres/fault_test_kit.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { assertOnPrimary, repeatDuring, untilSqlIsTrue } from "../../kits/postgres/router_step_kit.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import {
  openTestSession,
  switchOverAndSettle,
  type TestSession,
  withSessionCluster,
} from "../../kits/postgres/session_kit.ts";
import { ROUTER } from "../../wording/patterns/router.ts";

const STALE_ERROR = "cached plan must not change result type";
const CREATE_FUNCTIONS_TIMEOUT_MS = 120_000;
/** The application_name of a session whose inspection a step waits for. */
const WATCHED = "watched";
const WATCHED_BACKEND = `pg_stat_activity where application_name = '${WATCHED}'`;

/** The only row of `tenant.orders`. */
const ORDER = "42";

/** The section about sessions in the output of a dry run or of the doctor: a heading, and its indented lines. */
const SESSION_REPORT = /^(?:Router sessions|sessions ).*(?:\n .*)*/m;

const FLAGS = {
  ...LONG_TIMEOUT_FLAGS,
  // All sessions of a router share one thread, so that one could delay the others.
  "router-threads": "1",
  // How long the router waits for open transactions. A busy machine may take long over one.
  "router-quiet-timeout": "10s",
};

Deno.test("in a switchover:", (t) =>
  withSessionCluster({ flags: FLAGS }, async (cluster) => {
    await createTenantSchema(cluster);

    await runSteps(t, cluster, [
      ["a concurrent schema change never returns a value under the wrong column name", keepsValuesUnderTheirNames],
      ["a concurrent schema change never silently changes a parameter's type", keepsParameterTypes],
      ["a statement prepared under SET LOCAL search_path either works or is stale", handlesLocalSearchPath],
      ["a statement prepared under SET LOCAL ROLE either works or is stale", handlesLocalRole],
      ["an unnamed statement that is too long to move becomes stale", treatsLongUnnamedAsStale],
      ["the guessed parameter types of a stale statement never reach the client", refusesToDescribeStaleStatement],
      ["sessions that keep opening short-lived WITH HOLD cursors all move", waitsForShortCursors],
      ["the router waits for a WITH HOLD cursor as long as for a transaction", waitsForLongCursor],
      ["after a FETCH, the router checks only whether the cursor is still open", inspectsOnlyTheCursor],
      ["searching a database with large functions disturbs no session", searchesLargeFunctions],
      ["a session of deferrable transactions is inspected without a wait", inspectsDeferrableSession],
      ["a session's transactions are still deferrable after its move", keepsDeferrableDefault],
      ["the search holds no lock while it waits for a locked table", searchesWithoutKeepingLocks],
      ["a session moves although a lock has blocked the search for a while", movesAfterBlockedSearch],
      ["a session moves although the table of its statement was locked for a while", movesAfterShortLock],
      ["the sessions of forty roles share the search of their database", movesManyRoles],
      ["a prepared statement of 1 MB does not keep other sessions from moving", movesBesideLongStatement],
      ["a prepared timestamp constant fails if the cluster's time zone has changed", rejectsConstantOfOldTimeZone],
    ]);
  }));

/** Opens a node-postgres session through the router of node 1. That driver never prepares a statement again. */
function openSession(cluster: PgCluster, options: Record<string, unknown> = {}): Promise<TestSession> {
  return openTestSession(cluster.node(1).router.readWrite, { query_timeout: 60_000, ...options });
}

/** Opens a single Postgres.js session. That driver caches column names, and prepares a stale statement again. */
function openPostgresJs(cluster: PgCluster): postgres.Sql & AsyncDisposable {
  const sql = postgres({
    host: "127.0.0.1",
    port: cluster.node(1).router.readWrite,
    user: "app",
    password: TEST_PASSWORD,
    database: "postgres",
    max: 1,
    connection: { application_name: WATCHED },
  });
  return Object.assign(sql, { [Symbol.asyncDispose]: () => sql.end() });
}

/** Switches over, and commits a schema change between the inspection of the watched session and its move. */
async function switchOverWithLateChange(cluster: PgCluster, ddl: string): Promise<void> {
  const { primary } = await cluster.settled();
  const lastActive = await valueOn(primary, `select state_change from ${WATCHED_BACKEND}`);
  const isInspected = `select state = 'idle' and state_change > '${lastActive}' from ${WATCHED_BACKEND}`;

  // The switchover waits for this transaction.
  await using changer = await openSession(cluster);
  await changer.value("begin");
  const changeOnceInspected = async (): Promise<void> => {
    await untilSqlIsTrue(primary, isInspected);
    await changer.client.query(`${ddl}; commit`);
  };
  await Promise.all([switchOverAndSettle(cluster), changeOnceInspected()]);
}

async function keepsValuesUnderTheirNames(cluster: PgCluster): Promise<void> {
  await using sql = openPostgresJs(cluster);
  await sql`create table reordered as select 100 as balance, 5000 as credit`;
  await sql`create table renamed as select 1 as low, 9 as high`;
  // A reconnect would lose this setting.
  await sql`set work_mem = '7MB'`;
  assertEquals([...await sql`select * from reordered`], [{ balance: 100, credit: 5000 }]);
  assertEquals([...await sql`table renamed`], [{ low: 1, high: 9 }]);

  // Both tables keep two integer columns, so only the names show the change.
  await switchOverWithLateChange(
    cluster,
    `alter table reordered drop balance, add cents int default 10000;
    alter table renamed rename low to first; alter table renamed rename high to low`,
  );

  assertEquals([...await sql`select * from reordered`], [{ credit: 5000, cents: 10000 }]);
  assertEquals([...await sql`table renamed`], [{ first: 1, low: 9 }]);
  assertEquals([...await sql`show work_mem`], [{ work_mem: "7MB" }], "the driver has not reconnected");
}

async function keepsParameterTypes(cluster: PgCluster): Promise<void> {
  await using session = await openSession(cluster, { application_name: WATCHED });
  const insert = "insert into codes values ($1) returning code::text";
  const preparedByProtocol = { name: "by_protocol", text: insert, values: ["007"] };
  const preparedBySql = "execute by_sql('007')";
  await session.value("create table codes (code int)");
  await session.value(`prepare by_sql as ${insert}`);
  assertEquals(await session.value(preparedByProtocol), "7");
  assertEquals(await session.value(preparedBySql), "7");

  await switchOverWithLateChange(cluster, "alter table codes alter code type text");

  // A parameter that had silently become text would return "007".
  const integerOrStale = new RegExp(`^(7|${STALE_ERROR})$`);
  await assertOnPrimary(cluster, session);
  assertMatch(await session.value(preparedByProtocol).catch(messageOf), integerOrStale);
  assertMatch(await session.value(preparedBySql).catch(messageOf), integerOrStale);
}

/** Prepares a statement that is valid only under `SET LOCAL`, which no longer applies when the session moves. */
async function assertLocalStatementSurvivesOrIsStale(
  cluster: PgCluster,
  { user, setLocal, table }: { user: string; setLocal: string; table: string },
): Promise<void> {
  await using session = await openSession(cluster, { user });
  const readOrder = async (): Promise<string> => {
    // The rollback ends the transaction of a previous call that has failed.
    await session.client.query(`rollback; begin; set local ${setLocal}`);
    const order = await session.value({ name: "orders", text: `select n from ${table}` });
    await session.value("commit");
    return order;
  };
  assertEquals(await readOrder(), ORDER);

  await switchOverAndSettle(cluster);

  const firstUse = await readOrder().catch(messageOf);
  // Either outcome is allowed. If the statement is stale, its second use ends the session.
  if (firstUse === ORDER) return;
  assertEquals(firstUse, STALE_ERROR);
  await assertRejects(readOrder, Error, ROUTER.prepareFailed);
  await session.ended();
}

/** The role `app` may read `tenant.orders`. The role `guest` may do so only after `SET ROLE tenant`. */
async function createTenantSchema(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query(
    `create role tenant; create role guest login noinherit password '${TEST_PASSWORD}' in role tenant;
    create schema tenant create table orders (n int); insert into tenant.orders values (${ORDER});
    grant all on schema tenant to tenant, app; grant all on tenant.orders to tenant, app`,
  );
}

function handlesLocalSearchPath(cluster: PgCluster): Promise<void> {
  const statement = { user: "app", setLocal: "search_path = tenant", table: "orders" };
  return assertLocalStatementSurvivesOrIsStale(cluster, statement);
}

function handlesLocalRole(cluster: PgCluster): Promise<void> {
  const statement = { user: "guest", setLocal: "role tenant", table: "tenant.orders" };
  return assertLocalStatementSurvivesOrIsStale(cluster, statement);
}

/** Executes the unnamed statement without parsing it again, and does not wait for the response. */
function executeUnnamed({ client: { connection } }: TestSession, value: string): void {
  connection.bind({ values: [value] });
  connection.execute();
  connection.sync();
}

async function treatsLongUnnamedAsStale(cluster: PgCluster): Promise<void> {
  await using session = await openSession(cluster);
  // This is 40 kB. The router restores an unnamed statement of up to 32 kB.
  await session.value({ text: `select $1::int in (${"1,".repeat(20_000)}2)`, values: [2] });
  await switchOverAndSettle(cluster);

  // The first use fails, and the second ends the session.
  executeUnnamed(session, "2");
  executeUnnamed(session, "2");

  const firstError = await session.ended();
  assertEquals(firstError, STALE_ERROR);
  await assertRejects(() => session.value("select 1"));
}

async function refusesToDescribeStaleStatement(cluster: PgCluster): Promise<void> {
  await using session = await openSession(cluster);
  // Once the unnamed statement has been a FETCH, it is stale after every move, and its parameter types are a guess.
  await session.client.query("begin; declare numbers cursor for select 1");
  await session.value({ text: "fetch 1 from numbers", queryMode: "extended" });
  await session.client.query("commit");
  await session.value({ text: "select $1::int", values: [2] });
  await switchOverAndSettle(cluster);
  const { connection } = session.client;
  const descriptions: unknown[] = [];
  connection.on("parameterDescription", (message) => descriptions.push(message));

  // "S" without a name is the unnamed statement.
  connection.describe({ type: "S" });
  connection.sync();

  assertStringIncludes(await session.ended(), ROUTER.prepareFailed);
  assertEquals(descriptions, []);
}

async function readShortCursor(session: TestSession): Promise<void> {
  await session.value("declare numbers cursor with hold for select generate_series(1, 3)");
  for (const row of ["1", "2", "3"]) assertEquals(await session.value("fetch 1 from numbers"), row);
  await session.value("close numbers");
}

async function waitsForShortCursors(cluster: PgCluster): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const sessions: TestSession[] = [];
  for (let count = 0; count < 10; count++) sessions.push(stack.use(await openSession(cluster)));

  await repeatDuring(switchOverAndSettle(cluster), ...sessions.map((session) => () => readShortCursor(session)));

  for (const session of sessions) await assertOnPrimary(cluster, session);
}

async function waitsForLongCursor(cluster: PgCluster): Promise<void> {
  // Reading takes at least 3 seconds. Once the router pauses its sessions, it waits only 2 (hold_timeout).
  const rows = 300;
  await using session = await openSession(cluster);
  await session.value(`declare numbers cursor with hold for select generate_series(1, ${rows})`);
  const readSlowly = async (): Promise<void> => {
    for (let row = 0; row < rows; row++) await session.client.query("fetch 1 from numbers; select pg_sleep(0.01)");
    await session.value("close numbers");
  };

  await Promise.all([readSlowly(), switchOverAndSettle(cluster)]);

  await assertOnPrimary(cluster, session);
}

/** Waits until the last query of the watched session is one of the router's, and returns its text. */
function untilInspected(primary: PgNode): Promise<string> {
  // A full inspection begins with the comment "the router inspects…". The check for cursors calls pg_cursor().
  const sql = `select query from ${WATCHED_BACKEND} and state = 'idle' and query ~ 'pg_cursor|inspects'`;
  return until(async () => await valueOn(primary, sql) || null, { what: "the session is inspected" });
}

/** A full inspection after each FETCH would slow a reader down until the router stops waiting for it. */
async function inspectsOnlyTheCursor(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await using session = await openSession(cluster, { application_name: WATCHED });
  await session.value("declare numbers cursor with hold for select generate_series(1, 3)");
  const fetchBetweenInspections = async (): Promise<string> => {
    await untilInspected(primary);
    await session.value("fetch 1 from numbers");
    const secondInspection = await untilInspected(primary);
    await session.value("close numbers");
    return secondInspection;
  };

  const [secondInspection] = await Promise.all([fetchBetweenInspections(), switchOverAndSettle(cluster)]);

  // A full inspection would call further functions of pg_catalog.
  const calledFunctions = secondInspection.match(/\bpg_\w+(?=\()/g);
  assertEquals(calledFunctions, ["pg_cursor"]);
  await assertOnPrimary(cluster, session);
}

/** Creates PL/pgSQL functions named `PREFIX_1` and so on. `bodySql` is an expression for their source. */
async function createFunctions(
  primary: PgNode,
  { database, prefix, count, bodySql }: { database: string; prefix: string; count: number; bodySql: string },
): Promise<void> {
  using owner = await primary.connect(database);
  await owner.query(
    `set check_function_bodies = off; do $$ begin for n in 1..${count} loop
      execute format('create function ${prefix}_%s() returns void language plpgsql as %L', n, ${bodySql});
    end loop; end $$`,
    CREATE_FUNCTIONS_TIMEOUT_MS,
  );
}

/** Runs both commands that search the databases. Each must report on the sessions, end none, and cause no failover. */
async function assertSearchesAreHarmless(cluster: PgCluster, sessions: TestSession[], epoch: number): Promise<void> {
  for (const command of ["switchover --dry-run", "health doctor"]) {
    const startMs = performance.now();
    const { out, err } = await tryCtl(cluster, command);
    const report = SESSION_REPORT.exec(out)?.[0];
    print(`${command} took ${Math.round(performance.now() - startMs)} ms:\n${report}`);

    assert(report, out + err);
    for (const session of sessions) await assertOnPrimary(cluster, session);
    assertEquals((await cluster.settled()).epoch, epoch, "the primary has changed");
  }
}

async function searchesLargeFunctions(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  const database = "large";
  await primary.query(`create database ${database}`);
  await using stack = new AsyncDisposableStack();
  // One session in the default database, and one in the large database on each router.
  const sessions = [stack.use(await openSession(cluster))];
  for (const { router } of cluster.nodes) {
    sessions.push(stack.use(await openTestSession(router.readWrite, { database })));
  }

  // One function of 3 MB, full of what the search looks for.
  const hugeBody = "repeat('set_config(''a.b'',', 180000)";
  await createFunctions(primary, { database, prefix: "huge", count: 1, bodySql: hugeBody });
  await assertSearchesAreHarmless(cluster, sessions, epoch);

  // Many more of 100 kB each.
  const longBody = "repeat('update t set n = 1; ', 5000)";
  await createFunctions(primary, { database, prefix: "long", count: 600, bodySql: longBody });
  await assertSearchesAreHarmless(cluster, sessions, epoch);

  await stack.disposeAsync();
  await primary.query(`drop database ${database} with (force)`);
}

async function inspectsDeferrableSession(cluster: PgCluster): Promise<void> {
  await using reader = await openSession(cluster);
  await using writer = await openSession(cluster);
  await reader.value("set session characteristics as transaction isolation level serializable, read only, deferrable");
  // A deferrable transaction would wait for this one. The inspection must not.
  await writer.client.query("begin isolation level serializable; create table serial_rows as select 1");

  const dryRun = await tryCtl(cluster, "switchover --dry-run");

  // The reader would be moved. The writer would be terminated for its open transaction.
  assertMatch(dryRun.out, /1 would be moved and 1 would be terminated/);
  await writer.value("commit");
}

async function keepsDeferrableDefault(cluster: PgCluster): Promise<void> {
  await using reader = await openSession(cluster);
  await reader.value("set session characteristics as transaction isolation level serializable, read only, deferrable");
  // A dry run inspects the session too, which must not change the setting either.
  await tryCtl(cluster, "switchover --dry-run");

  await switchOverAndSettle(cluster);

  assertEquals(await reader.value("show transaction_deferrable"), "on");
}

/** Creates two tables with a view each. To read the definition of such a view, the search has to lock its table. */
async function createSearchedViews(session: TestSession): Promise<void> {
  for (const table of ["first_table", "second_table"]) {
    await session.client.query(
      `create table if not exists ${table} (t text);
      create or replace view of_${table} as select from ${table} where t = current_setting('app.t')`,
    );
  }
}

async function searchesWithoutKeepingLocks(cluster: PgCluster): Promise<void> {
  await using locker = await openSession(cluster);
  await using truncater = await openSession(cluster);
  await createSearchedViews(truncater);
  await truncater.value("set lock_timeout = '1s'");
  await locker.client.query("begin; lock second_table");

  // A TRUNCATE would time out if the search kept its lock on the first table while it waits for the second.
  await repeatDuring(tryCtl(cluster, "switchover --dry-run"), () => truncater.value("truncate first_table"));

  await locker.value("commit");
}

async function movesAfterBlockedSearch(cluster: PgCluster): Promise<void> {
  await using locker = await openSession(cluster);
  await using idle = await openSession(cluster);
  await createSearchedViews(idle);
  await locker.client.query("begin; lock second_table");
  // The lock blocks the search of this dry run, and at first that of the switchover too.
  await tryCtl(cluster, "switchover --dry-run");

  // The lock ends well within the 10 seconds for which the router waits for a transaction (see FLAGS).
  await Promise.all([locker.client.query("select pg_sleep(2.2); commit"), switchOverAndSettle(cluster)]);

  await assertOnPrimary(cluster, idle);
}

async function movesAfterShortLock(cluster: PgCluster): Promise<void> {
  await using idle = await openSession(cluster);
  await using locker = await openSession(cluster);
  await idle.value("create table staged (n int)");
  await idle.value("prepare staged as table staged");
  // TRUNCATE locks the table until the commit, a second into the switchover.
  await locker.client.query("begin; truncate staged");

  await Promise.all([locker.client.query("select pg_sleep(1); commit"), switchOverAndSettle(cluster)]);

  await assertOnPrimary(cluster, idle);
}

/** The search of this database is slow. If the router repeated it for each role, it would run out of time. */
async function movesManyRoles(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const database = "tenants";
  await primary.query(`create database ${database}`);
  const bodySql = "'begin perform current_setting(''app.t''); ' || repeat('update t set n = 1; ', 50) || 'end'";
  await createFunctions(primary, { database, prefix: "f", count: 600, bodySql });

  await using stack = new AsyncDisposableStack();
  const sessions: TestSession[] = [];
  for (const user of numbersBetween(0, 40).map((number) => `tenant_${number}`)) {
    await primary.query(`create role ${user} login password '${TEST_PASSWORD}'`);
    sessions.push(stack.use(await openSession(cluster, { user, database })));
  }

  await switchOverAndSettle(cluster);

  for (const session of sessions) await assertOnPrimary(cluster, session);
}

async function movesBesideLongStatement(cluster: PgCluster): Promise<void> {
  await using hostile = await openSession(cluster);
  await using other = await openSession(cluster);
  // 50 000 times 20 characters are 1 MB.
  await hostile.value({ name: "nulls", text: `select case ${"when null then null ".repeat(50_000)} end` });
  // After a change of time zone, the router examines every constant of a statement.
  await hostile.value("set timezone = 'Asia/Tokyo'");

  await switchOverAndSettle(cluster);

  await assertOnPrimary(cluster, other);
}

/** Prepared again in the new time zone, the constant would silently mean another moment. */
async function rejectsConstantOfOldTimeZone(cluster: PgCluster): Promise<void> {
  await using session = await openSession(cluster);
  await session.value("prepare moment as select '2024-01-01'::timestamptz");
  await tryCtl(cluster, "config set timezone=Asia/Tokyo");
  for (const node of cluster.nodes) await untilSqlIsTrue(node, "select current_setting('timezone') = 'Asia/Tokyo'");

  await switchOverAndSettle(cluster);

  await assertRejects(() => session.value("execute moment"));
  await tryCtl(cluster, "config set --unset timezone");
}
