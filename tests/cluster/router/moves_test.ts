// Edge cases of session migration. Before a switchover the router inspects each session (settings, prepared statements,
// cursors) and searches its database for custom settings. It then restores the session on the new primary.

import { assert, assertEquals, assertMatch, assertRejects, assertStringIncludes } from "@std/assert";
import postgres from "postgres";
import { messageOf } from "../../../base/mod.ts";
import { print } from "../../kits/base/print.ts";
import { until } from "../../kits/nodes/mod.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import {
  openTestSession,
  type PgQuery,
  switchOverAndSettle,
  type TestSession,
  withSessionCluster,
} from "../../kits/postgres/session_kit.ts";
import { ROUTER } from "../../wording/patterns/router.ts";

const SERVER_PORT = "select inet_server_port()";
const STALE_PLAN_ERROR = "cached plan must not change result type";

function openSession(cluster: PgCluster, options: Record<string, unknown> = {}): Promise<TestSession> {
  return openTestSession(cluster.node(1).router.readWrite, { query_timeout: 60_000, ...options });
}

async function assertOnPrimary(cluster: PgCluster, session: TestSession): Promise<void> {
  assertEquals(await session.value(SERVER_PORT), `${(await cluster.settled()).primary.port}`);
}

/** The switchover waits for the migration, which changes its tables after the session `idle` was inspected. */
async function migrateDuringSwitchover(cluster: PgCluster, sql: string): Promise<void> {
  const { primary } = await cluster.settled();
  const activity = async (what: string): Promise<unknown> =>
    (await primary.query(`select ${what} from pg_stat_activity where application_name = 'idle'`)).rows[0]?.[0];
  const since = await activity("state_change");

  await using migration = await openSession(cluster);
  await migration.value("begin");
  const migrate = async (): Promise<void> => {
    await until(async () => await activity(`state = 'idle' and state_change > '${since}'`) === "t" || null, {
      what: "the idle session is inspected",
    });
    await migration.client.query(`${sql}; commit`);
  };
  await Promise.all([switchOverAndSettle(cluster), migrate()]);
}

/** Postgres.js keeps a statement's column names, and prepares it again if it is told to. */
async function keepsValuesUnderTheirNames(cluster: PgCluster): Promise<void> {
  const sql = postgres({
    host: "127.0.0.1",
    port: cluster.node(1).router.readWrite,
    user: "app",
    password: TEST_PASSWORD,
    database: "postgres",
    max: 1,
    connection: { application_name: "idle" },
  });
  await using _ending = { [Symbol.asyncDispose]: () => sql.end() };
  const read = async (): Promise<unknown[]> => [...await sql`select * from reordered`, ...await sql`table renamed`];

  await sql`create table reordered as select 100 as balance, 5000 as credit`;
  await sql`create table renamed as select 1 as low, 9 as high`;
  await sql`set work_mem = '7MB'`;
  assertEquals(await read(), [{ balance: 100, credit: 5000 }, { low: 1, high: 9 }]);

  await migrateDuringSwitchover(
    cluster,
    `alter table reordered drop balance, add cents int default 10000;
    alter table renamed rename low to first; alter table renamed rename high to low`,
  );

  assertEquals(await read(), [{ credit: 5000, cents: 10000 }, { first: 1, low: 9 }]);
  assertEquals([...await sql`show work_mem`], [{ work_mem: "7MB" }], "it is the same session");
}

async function keepsParameterTypes(cluster: PgCluster): Promise<void> {
  await using session = await openSession(cluster, { application_name: "idle" });
  const insert = "insert into codes values ($1) returning code::text";
  const uses: PgQuery[] = [{ name: "by_protocol", text: insert, values: ["007"] }, "execute by_sql('007')"];
  await session.value("create table codes (code int)");
  await session.value(`prepare by_sql as ${insert}`);
  for (const use of uses) assertEquals(await session.value(use), "7");

  await migrateDuringSwitchover(cluster, "alter table codes alter code type text");

  await assertOnPrimary(cluster, session);
  for (const use of uses) {
    assertMatch(await session.value(use).catch(messageOf), new RegExp(`^(7|${STALE_PLAN_ERROR})$`));
  }
}

async function endsOrServesLocalStatements(cluster: PgCluster): Promise<void> {
  await (await cluster.settled()).primary.query(
    `create role tenant; create role guest login noinherit password '${TEST_PASSWORD}' in role tenant;
    create schema tenant create table orders (n int); insert into tenant.orders values (42);
    grant all on schema tenant to tenant, app; grant all on tenant.orders to tenant, app`,
  );

  await using byPath = await openSession(cluster);
  await using byRole = await openSession(cluster, { user: "guest" });
  const cases = [[byPath, "search_path = tenant", "orders"], [byRole, "role tenant", "tenant.orders"]] as const;
  // node-postgres never prepares a statement again.
  const use = async ([session, local, table]: typeof cases[number]): Promise<string> => {
    await session.client.query(`rollback; begin; set local ${local}`);
    const answer = await session.value({ name: "orders", text: `select n from ${table}` });
    await session.value("commit");
    return answer;
  };

  for (const testCase of cases) assertEquals(await use(testCase), "42");

  await switchOverAndSettle(cluster);

  for (const testCase of cases) {
    const first = await use(testCase).catch(messageOf);
    if (first === "42") continue;
    assertEquals(first, STALE_PLAN_ERROR);
    assertMatch(await use(testCase).catch(messageOf), new RegExp(ROUTER.prepareFailed));
    const [session] = testCase;
    await session.ended();
  }
}

async function endsWithoutLongUnnamed(cluster: PgCluster): Promise<void> {
  await using session = await openSession(cluster);
  await session.value({ text: `select $1::int in (${"1,".repeat(20_000)}2)`, values: [2] });

  await switchOverAndSettle(cluster);

  // Execute the unnamed statement without parsing it again.
  const { connection } = session.client;
  for (let left = 2; left > 0; left--) {
    connection.bind({ values: ["2"] });
    connection.execute();
    connection.sync();
  }
  assertEquals(await session.ended(), STALE_PLAN_ERROR);
  await assertRejects(() => session.value("select 1"));
}

async function hidesGuessedParameters(cluster: PgCluster): Promise<void> {
  await using session = await openSession(cluster);
  await session.client.query("begin; declare numbers cursor for select 1");
  await session.value({ text: "fetch 1 from numbers", queryMode: "extended" });
  await session.client.query("commit");
  await session.value({ text: "select $1::int", values: [2] });

  await switchOverAndSettle(cluster);

  const { connection } = session.client;
  const descriptions: unknown[] = [];
  connection.on("parameterDescription", (message: unknown) => descriptions.push(message));
  connection.describe({ type: "S" });
  connection.sync();
  assertStringIncludes(await session.ended(), ROUTER.prepareFailed);
  assertEquals(descriptions, []);
}

async function waitsForShortCursors(cluster: PgCluster): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const sessions: TestSession[] = [];
  while (sessions.length < 10) sessions.push(stack.use(await openSession(cluster)));

  let isOver = false;
  const iterate = async (session: TestSession): Promise<string> => {
    while (!isOver) {
      await session.value("declare numbers cursor with hold for select generate_series(1, 3)");
      for (const row of ["1", "2", "3"]) assertEquals(await session.value("fetch 1 from numbers"), row);
      await session.value("close numbers");
    }
    return await session.value(SERVER_PORT);
  };

  const iterating = Promise.all(sessions.map((session) => iterate(session).catch(messageOf)));
  await switchOverAndSettle(cluster).finally(() => isOver = true);

  const { primary } = await cluster.settled();
  assertEquals(await iterating, sessions.map(() => `${primary.port}`));
}

/** The cursor stays open for longer than a hold would wait. */
async function waitsForLongCursor(cluster: PgCluster): Promise<void> {
  await using session = await openSession(cluster);
  await session.value("declare numbers cursor with hold for select generate_series(1, 300)");
  const iterate = async (): Promise<void> => {
    for (let row = 1; row <= 300; row++) await session.client.query("fetch 1 from numbers; select pg_sleep(0.01)");
    await session.value("close numbers");
  };

  await Promise.all([iterate(), switchOverAndSettle(cluster)]);
  await assertOnPrimary(cluster, session);
}

/** A whole inspection after each FETCH would slow a reader down until it outlasts the hold. */
async function inspectsOnlyTheCursor(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await using session = await openSession(cluster, { application_name: "reader" });
  const nextInspection = (): Promise<string> =>
    until(async () => {
      const { rows } = await primary.query(
        "select query from pg_stat_activity where application_name = 'reader' and state = 'idle' and query ~ 'pg_cursor|inspects'",
      );
      return rows[0]?.[0] ?? null;
    }, { what: "the session is inspected" });

  await session.value("declare numbers cursor with hold for select generate_series(1, 3)");
  const iterate = async (): Promise<string> => {
    await nextInspection();
    await session.value("fetch 1 from numbers");
    const query = await nextInspection();
    await session.value("close numbers");
    return query;
  };

  const [query] = await Promise.all([iterate(), switchOverAndSettle(cluster)]);

  assertEquals(query.match(/\bpg_\w+(?=\()/g), ["pg_cursor"]);
  await assertOnPrimary(cluster, session);
}

async function endsAfterUnreportedStyle(cluster: PgCluster): Promise<void> {
  await using idle = await openSession(cluster);
  await idle.value("prepare moment as select '2024-01-01'::timestamptz");

  await tryCtl(cluster, "config set timezone=Asia/Tokyo");
  for (const node of cluster.nodes) {
    await until(async () => (await node.queryLocally("show timezone")).rows[0]?.[0] === "Asia/Tokyo" || null, {
      what: "the time zone is applied",
    });
  }

  await switchOverAndSettle(cluster);
  await assertRejects(() => idle.value("execute moment"));
  await tryCtl(cluster, "config set --unset timezone");
}

async function inspectsDeferrableSession(cluster: PgCluster): Promise<void> {
  await using reader = await openSession(cluster);
  await using writer = await openSession(cluster);
  await reader.value("set session characteristics as transaction isolation level serializable, read only, deferrable");

  // A deferrable transaction would wait for this one. The inspection must not.
  await writer.client.query("begin isolation level serializable; create table serial_rows as select 1");
  assertMatch((await tryCtl(cluster, "switchover --dry-run")).out, /1 would be moved and 1 would be terminated/);

  await writer.value("commit");
  await switchOverAndSettle(cluster);
  assertEquals(await reader.value("show transaction_deferrable"), "on");
}

/** How many functions are added, and an expression for their body. */
const FUNCTIONS = [
  ["one function of 3 MB", 1, "repeat('set_config(''a.b'',', 180000)"],
  ["600 more of 100 kB", 600, "repeat('update t set n = 1; ', 5000)"],
] as const;

async function inspectsLargeFunctions(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  await primary.query("create database large");
  await using stack = new AsyncDisposableStack();
  const owner = stack.use(await primary.connect("large"));
  const sessions = [stack.use(await openSession(cluster))];
  for (const { router } of cluster.nodes) {
    sessions.push(stack.use(await openTestSession(router.readWrite, { database: "large" })));
  }

  for (const [what, count, body] of FUNCTIONS) {
    await owner.query(
      `set check_function_bodies = off; do $$ begin for n in 1..${count} loop
        execute format('create function f_${count}_%s() returns void language plpgsql as %L', n, ${body});
      end loop; end $$`,
      120_000,
    );
    for (const command of ["switchover --dry-run", "health doctor"]) {
      const beganMs = performance.now();
      const { out, err } = await tryCtl(cluster, command);
      const tookMs = Math.round(performance.now() - beganMs);
      const sessionReport = /^(?:Router sessions|sessions ).*(?:\n .*)*/m.exec(out)?.[0];
      print(`${command} with ${what}, ${tookMs} ms:\n${sessionReport}`);
      assert(sessionReport, out + err);
      for (const session of sessions) await assertOnPrimary(cluster, session);
      assertEquals((await cluster.settled()).epoch, epoch);
    }
  }

  await stack.disposeAsync();
  await primary.query("drop database large with (force)");
}

/** A search that waited for the lock on one table would keep that on the other. */
async function searchesWithoutKeepingLocks(cluster: PgCluster): Promise<void> {
  await using locker = await openSession(cluster);
  await using other = await openSession(cluster);
  for (const table of ["first_table", "second_table"]) {
    await other.client.query(
      `create table ${table} (t text); create view of_${table} as select from ${table} where t = current_setting('app.t')`,
    );
  }

  await other.value("set lock_timeout = '1s'");
  await locker.client.query("begin; lock second_table");

  let isOver = false;
  const truncate = async (): Promise<void> => {
    while (!isOver) await other.value("truncate first_table");
  };
  await Promise.all([truncate(), tryCtl(cluster, "switchover --dry-run").finally(() => isOver = true)]);

  await Promise.all([locker.client.query("select pg_sleep(2.2); commit"), switchOverAndSettle(cluster)]);
  await assertOnPrimary(cluster, other);
}

async function movesAfterShortLock(cluster: PgCluster): Promise<void> {
  await using idle = await openSession(cluster);
  await using locker = await openSession(cluster);
  await idle.value("create table staged (n int)");
  await idle.value("prepare staged as table staged");

  await locker.client.query("begin; truncate staged");
  await Promise.all([locker.client.query("select pg_sleep(1); commit"), switchOverAndSettle(cluster)]);
  await assertOnPrimary(cluster, idle);
}

async function movesManyRoles(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("create database tenants");
  await using stack = new AsyncDisposableStack();
  await stack.use(await primary.connect("tenants")).query(
    `do $$ begin for n in 1..600 loop execute format('create function f%s() returns void language plpgsql as %L', n,
      'begin perform current_setting(''app.t''); ' || repeat('update t set n = 1; ', 50) || 'end'); end loop; end $$`,
    120_000,
  );

  const sessions: TestSession[] = [];
  for (let number = 0; number < 40; number++) {
    await primary.query(`create role tenant_${number} login password '${TEST_PASSWORD}'`);
    sessions.push(stack.use(await openSession(cluster, { user: `tenant_${number}`, database: "tenants" })));
  }

  await switchOverAndSettle(cluster);
  for (const session of sessions) await assertOnPrimary(cluster, session);
}

async function movesBesideLongStatement(cluster: PgCluster): Promise<void> {
  await using hostile = await openSession(cluster);
  await using other = await openSession(cluster);
  await hostile.value({ name: "nulls", text: `select case ${"when null then null ".repeat(50_000)} end` });
  // After a change of time zone, the router examines the constants of a statement.
  await hostile.value("set timezone = 'Asia/Tokyo'");

  await switchOverAndSettle(cluster);
  await assertOnPrimary(cluster, other);
}

/** All sessions of a router share one thread. A busy machine may take long over a transaction. */
const FLAGS = { ...LONG_TIMEOUT_FLAGS, "router-threads": "1", "router-quiet-timeout": "10s" };

Deno.test("in a switchover:", (t) =>
  withSessionCluster({ flags: FLAGS }, (cluster) =>
    runSteps(t, cluster, [
      ["a concurrent schema change never returns a value under the wrong column name", keepsValuesUnderTheirNames],
      ["a concurrent schema change never silently changes a parameter's type", keepsParameterTypes],
      [
        "a statement prepared under SET LOCAL works, or fails once before its session ends",
        endsOrServesLocalStatements,
      ],
      ["a session ends when it uses an unnamed statement that was too long to move", endsWithoutLongUnnamed],
      ["the guessed parameter types of a stale statement never reach the client", hidesGuessedParameters],
      ["all sessions with short-lived WITH HOLD cursors are migrated", waitsForShortCursors],
      ["the router waits for a WITH HOLD cursor as long as for a transaction", waitsForLongCursor],
      ["after a FETCH, the router checks only whether the cursor is still open", inspectsOnlyTheCursor],
      ["a dry run and the doctor disturb no session in a database with large functions", inspectsLargeFunctions],
      ["a session of deferrable transactions is inspected without a wait", inspectsDeferrableSession],
      ["the search for custom settings holds no lock while another table is locked", searchesWithoutKeepingLocks],
      ["a session moves although the table of its statement was locked for a while", movesAfterShortLock],
      ["the sessions of forty roles share the search of their database", movesManyRoles],
      ["a prepared statement of 1 MB does not prevent the migration of other sessions", movesBesideLongStatement],
      ["a prepared timestamp constant fails if the cluster's time zone has changed", endsAfterUnreportedStyle],
    ])));
