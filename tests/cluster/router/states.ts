// Steps of router_test.ts for the table of session state in docs/reference/session-migration.md.
//
// In a switchover the router, pgraft's proxy, either moves a session to the new primary with all its state, or ends it
// with the reason. To find state that PostgreSQL does not list, such as custom settings, it searches the SQL of the
// session and the definitions in its database. Each case below opens one session, and all go through two switchovers.

import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { untilTrue } from "../../kits/postgres/router_step_kit.ts";
import {
  openTestSession,
  OVER_TLS,
  type PgQuery,
  switchOverAndSettle,
  type TestSession,
} from "../../kits/postgres/session_kit.ts";
import { ROUTER } from "../../wording/patterns/router.ts";

interface StateCase {
  /** What is special about the session. */
  readonly name: string;
  /** SQL that the superuser runs in a new database for this case. Without it the case uses the common database. */
  readonly database?: string;
  /** The queries that give the session its state. */
  readonly session?: readonly PgQuery[];
  /** SQL that the superuser runs once the session is open. The session logs in as a new role, here called `$ROLE`. */
  readonly later?: string;
  readonly isSuperuser?: true;
  /** A query that must return the same result before and after the moves. */
  readonly keeps?: PgQuery;
  /** A query that must fail after the moves, with one error for each attempt. */
  readonly fails?: { readonly query: PgQuery; readonly errors: readonly string[] };
  /** If set, the session must not move, but end with this message. */
  readonly ends?: RegExp;
}

/** Like an ordinary application's database. Nothing in it may keep a session from moving, even the dynamic SQL. */
const COMMON_DATABASE = `
create role first_name;
create extension pg_trgm; create extension pgcrypto; create extension pg_stat_statements; create extension dblink;
create function with_clause() returns int set app.by_clause = 1 return 1;
set role app;
create table wide as select 1 as n; create sequence numbers; create table marks (n int);
create schema a; create table a.only_a (n int);
create unlogged table unused (id serial, n int);
create function enter(v text) returns text language plpgsql as $$ begin return set_config('app.hidden', v, false); end $$;
create function by_default(v text default set_config('app.by_default', 'b', false)) returns text return v;
create domain marked as text default set_config('app.by_domain', 'b', false);
create function for_transaction(v text) returns text language sql as $$ select set_config('app.local', v, true) $$;
create function stored(v text) returns text language sql begin atomic select set_config('app.local', v, true); end;
create table rows_of_tenants (tenant text); alter table rows_of_tenants enable row level security;
create policy own on rows_of_tenants using (tenant = current_setting('app.local'));
create function touch(t text, c text) returns void language plpgsql as $$ begin execute format('update %I set %I = 1', t, c); end $$;
create function migrate(t text, c text) returns void language plpgsql as $$ begin
  execute 'UPDATE ' || t || ' SET a = 1'; execute 'UPDATE ' || t || ' SET ' || c || ' = 1'; raise notice E'done\\n';
  update marks
  set -- all rows
    n = 1;
end $$`;

/** Returns SQL that sets a parameter for the current database. */
function setForDatabase(name: string, value: string): string {
  return `do $$ begin execute format('alter database %I set ${name} = %L', current_database(), '${value}'); end $$`;
}

const CREATE_SET_CONTEXT = `create function set_context(k text, v text) returns text language sql
  as $$ select set_config('ctx.' || k, v, false) $$`;
const CREATE_STAGING = "create unlogged table staging as select 1 as n";
const CREATE_PG_TRGM = `create extension pg_trgm; ${setForDatabase("pg_trgm.similarity_threshold", "0.2")}`;
/** Completes a CREATE FUNCTION with C code, which the router cannot examine. */
const IN_C = "returns int language c as 'pg_buffercache', 'pg_buffercache_pages'";
const OPEN_CURSOR = "begin; declare c cursor for select 1";

/** The driver prepares a query with a name only once for each session. */
const PREPARED_READ = { name: "all", text: "select * from wide" };
const PREPARED_INSERT = { name: "tenant", text: "insert into only_a values (1)" };
/** The first error makes most drivers prepare a stale statement again. If one does not, its session ends. */
const STALE_ERRORS = ["cached plan must not change result type", ROUTER.prepareFailed];
const MOVED_ERROR = "has moved to another server";

/** The cases for each row of the documentation's table, by the row's title. */
const CASES: Readonly<Record<string, readonly StateCase[]>> = {
  "Settings and roles": [
    {
      name: "built-in settings and SET ROLE",
      session: ["set work_mem = '7MB'; set timezone = 'Asia/Tokyo'; set search_path = a; set role reader"],
      keeps: `select concat_ws('|', current_user, session_user, current_setting('work_mem'),
        current_setting('search_path'), current_setting('timezone'))`,
    },
    // The router turns jit off for its own queries. That must not show.
    {
      name: "disabled join methods, which make the router's queries look costly",
      session: ["set enable_nestloop = off; set enable_hashjoin = off; set enable_mergejoin = off"],
      keeps: "show jit",
    },
    { name: "a low jit_above_cost", session: ["set jit_above_cost = 10"], keeps: "show jit" },
    { name: "jit turned off", session: ["set jit = off"], keeps: "show jit" },
    {
      name: "a setting that a function of pg_trgm has changed",
      session: ["select set_limit(0.9)"],
      keeps: "select current_setting('pg_trgm.similarity_threshold')",
    },
  ],
  "Custom settings": [
    {
      name: "custom settings that are empty or not ASCII",
      session: ["set app.other = 'ü'; set app.empty = ''"],
      keeps: "select current_setting('app.other') || current_setting('app.empty')",
    },
    { name: "a setting from a function's body", session: ["select enter('b')"], keeps: "show app.hidden" },
    { name: "a setting from an argument's default", session: ["select by_default()"], keeps: "show app.by_default" },
    {
      name: "a setting from a domain's default",
      session: [
        "select ''::marked; create table if not exists marked_rows (m marked); insert into marked_rows default values",
      ],
      keeps: "show app.by_domain",
    },
    { name: "a setting from a function's SET clause", session: ["select with_clause()"], keeps: "show app.by_clause" },
    {
      name: "a computed setting name that the database has declared",
      database: `${CREATE_SET_CONTEXT}; ${setForDatabase("pgraft.session_settings", "ctx.unit")};
        ${setForDatabase("pgraft.session_settings_complete", "on")}`,
      session: ["select set_context('unit', 'b')"],
      keeps: "show ctx.unit",
    },
  ],
  "Settings for one transaction": [{
    name: "a setting that was only ever set locally",
    session: [
      { text: "select set_config('app.once', $1, true)", values: ["b"] },
      // These strings must not be mistaken for a LOAD.
      "select for_transaction('b'), 'load', 'a heavy load'",
      "begin; set local app.once = 1; commit",
    ],
    keeps: "show app.once",
  }],
  "Computed setting names": [
    {
      name: "a setting name that a function computes",
      database: CREATE_SET_CONTEXT,
      session: ["select set_context('unit', 'b')"],
      ends: /computed name.*function public.set_context/,
    },
    {
      name: "a setting name that a statement computes",
      session: ["select set_config('ctx.' || 'unit', 'b', false)"],
      ends: /computed name/,
    },
    {
      name: "a setting name in a bound parameter",
      session: [{ text: "select set_config($1, $2, true)", values: ["app.bound", "b"] }],
      ends: /computed name/,
    },
    {
      name: "an uncalled function with a dynamic SET after an escaped newline",
      database:
        "create function enter(k text) returns void language plpgsql as $$ begin EXECUTE E'\\nSET ctx.' || k || ' = 1'; end $$",
      ends: /computed name.*function public.enter/,
    },
    {
      name: "an uncalled function with a dynamic SET whose prefix looks like LOCAL",
      database:
        "create function enter(k text) returns void language plpgsql as $$ begin execute 'set local.' || k; end $$",
      ends: /computed name.*function public.enter/,
    },
    {
      name: "a function that executes its argument",
      database: "create function run(q text) returns void language plpgsql as $$ begin execute q || ';'; end $$",
      session: ["select run('set ctx.unit = 1')"],
      ends: /computed name.*function public.run/,
    },
  ],
  "Changed defaults": [
    {
      name: "a new default for search_path",
      later: "alter role $ROLE set search_path = a",
      ends: /different parameter defaults.*search_path/,
    },
    {
      name: "a current role whose name now belongs to another role",
      session: ["set role first_name"],
      later: "alter role first_name rename to other_name; create role first_name role $ROLE",
      ends: /different parameter defaults.*role/,
    },
    {
      name: "a new default for an extension's setting",
      database: CREATE_PG_TRGM,
      session: ["select 'hello' % 'help'"],
      later: "alter role $ROLE set pg_trgm.similarity_threshold = 0.9",
      ends: /different parameter defaults.*similarity_threshold/,
    },
    {
      name: "a new default for a custom setting",
      later: "alter role $ROLE set ctx.unit = 'a'",
      ends: /different parameter defaults.*ctx.unit/,
    },
  ],
  "Prepared statements": [
    { name: "a statement prepared by the driver", keeps: { name: "twice", text: "select 2 * $1::int", values: [21] } },
    // PostgreSQL lists statements in an order that depends on their names, so this tries several.
    ...["a", "b", "c"].map((name) => ({
      name: `a statement named "${name}" that executes another`,
      session: ["prepare plan as select 1"],
      keeps: { name, text: "execute plan" },
    })),
    {
      name: "a text constant in a statement that is prepared after a change of time zone",
      session: [{ text: "set time zone 'UTC'", queryMode: "extended" }],
      keeps: { name: "plain", text: "select 'open' where 1 = $1", values: [1] },
    },
    {
      name: "a SELECT with FETCH FIRST, which is no FETCH command",
      keeps: { name: "first", text: "-- one row\nselect 1\nfetch first 1 row only" },
    },
    {
      name: "a FETCH as the unnamed statement",
      session: [OPEN_CURSOR, { text: "fetch 5 from c", queryMode: "extended" }, { name: "end", text: "commit" }],
    },
    {
      name: "a PREPARE that ends with a semicolon",
      session: ["prepare plus (int) as select $1 + 1;"],
      keeps: "execute plus(1)",
    },
    {
      name: "an unnamed statement of 40 kB",
      session: [{ text: `select $1::int in (${"1,".repeat(20_000)}2)`, values: [2] }],
    },
  ],
  "`PREPARE` among other statements": [{
    name: "a PREPARE and an INSERT in one query",
    session: ["prepare plus (int) as select $1 + 1; insert into marks values (1)"],
    ends: /prepared statement.*plus/,
  }],
  "A prepared `FETCH`": [{
    name: "a FETCH as a named statement",
    session: [OPEN_CURSOR, { name: "next", text: "/* a page */ FETCH 5 from c" }, "commit"],
    ends: /prepared statement.*next/,
  }],
  "Stale prepared statements": [
    {
      name: "a statement whose table has gained a column",
      session: [PREPARED_READ, "alter table wide add m int"],
      fails: { query: PREPARED_READ, errors: STALE_ERRORS },
    },
    {
      name: "a statement whose table has left the search_path",
      session: ["set search_path = a", PREPARED_INSERT, "reset search_path"],
      fails: { query: PREPARED_INSERT, errors: STALE_ERRORS },
    },
  ],
  "Constants that would be read differently": [
    {
      name: "a date that was prepared before DateStyle was set",
      session: ["prepare day as select '01/02/2026'::date", "set datestyle = dmy"],
      ends: /prepared statement.*day/,
    },
    {
      name: "a prepared 'now'",
      session: ["prepare moment as select 'now'::timestamptz"],
      ends: /prepared statement.*moment/,
    },
    {
      name: "a prepared 'now' inside a range",
      session: ["prepare span as select $$[now,)$$::tstzrange"],
      ends: /prepared statement.*span/,
    },
    {
      name: "a date that was prepared before DateStyle was reset",
      session: ["set datestyle = dmy; prepare day as select '01/02/2026'::date; reset datestyle"],
      ends: /prepared statement.*day/,
    },
    {
      name: "a comparison that was prepared under transform_null_equals",
      session: ["set transform_null_equals = on", "prepare nothing as select null::int = null", "reset all"],
      ends: /prepared statement.*nothing/,
    },
  ],
  "Known extensions": [
    { name: "pg_trgm with a threshold for the database", database: CREATE_PG_TRGM, keeps: "select 'hello' % 'help'" },
    { name: "calls of pgcrypto and pg_trgm", keeps: "select digest('a', 'md5')::text || similarity('ab', 'abc')" },
    {
      name: "C functions that are in pgraft's schema or declared stateless",
      database: `create schema pgraft; create function pgraft.own() ${IN_C};
        create function own() ${IN_C}; ${setForDatabase("pgraft.stateless", "own")}`,
    },
  ],
  "Other extensions and languages": [
    { name: "an unknown C function", database: `create function own() ${IN_C}`, ends: /backend state.*public.own/ },
  ],
  "Unreadable state in the backend": [
    { name: "a random seed", session: ["select setseed(0.5)"], ends: /setseed/ },
    { name: "a LOAD after a comment", isSuperuser: true, session: ["/* x */ load 'auto_explain'"], ends: /LOAD/ },
    {
      name: "a replication origin",
      isSuperuser: true,
      session: ["select pg_replication_origin_create('o'), pg_replication_origin_session_setup('o')"],
      ends: /origin_session_setup/,
    },
    {
      name: "an uncalled function with a LOAD",
      database: "create function plans() returns void language plpgsql as $$ begin load 'auto_explain'; end $$",
      ends: /LOAD in function public.plans/,
    },
  ],
  "Too much state": [{
    name: "a setting of 20 MB",
    session: ["select length(set_config('app.large', repeat('x', 20000000), false))"],
    ends: /too many parameters or prepared/,
  }],
  "Temporary objects, held cursors, advisory locks": [
    { name: "a temporary table", session: ["create temp table t (n int)"], ends: /temporary table/ },
    {
      name: "a temporary replication slot",
      isSuperuser: true,
      // The arguments after the name are immediately_reserve and temporary.
      session: ["select pg_create_physical_replication_slot('mine', true, true)"],
      ends: /temporary object/,
    },
    {
      name: "a WITH HOLD cursor",
      session: ["declare c cursor with hold for select 1"],
      // It runs until the server stops, so PostgreSQL's own message may come first.
      ends: /WITH HOLD cursor|administrator command/,
    },
    { name: "an advisory lock", session: ["select pg_advisory_lock(7)"], ends: /advisory lock/ },
  ],
  "`LISTEN`": [{ name: "a LISTEN", session: ["listen news"], ends: /listens for notifications/ }],
  "Unlogged relations with content": [
    {
      name: "access to an unlogged table with rows",
      database: `${CREATE_STAGING}; grant all on staging to app`,
      ends: /unlogged relation.*public.staging/,
    },
    {
      name: "access to a table that unlogged rows refer to",
      database: `create table parent (n int primary key); insert into parent values (1); grant all on parent to app;
        create unlogged table child (n int references parent); insert into child values (1)`,
      ends: /unlogged relation.*public.child/,
    },
    {
      name: "a used unlogged sequence",
      database: "create unlogged sequence ids; grant all on ids to app",
      session: ["select nextval('ids')"],
      ends: /unlogged relation.*public.ids/,
    },
  ],
  "Empty, cached or inaccessible unlogged relations": [
    { name: "an empty unlogged table", keeps: "select count(*) from unused" },
    {
      name: "unlogged rows that are inaccessible or declared a cache",
      database: `${CREATE_STAGING}; create unlogged table cache (id serial, t text); grant all on cache to app;
        insert into cache (t) values ('x'); ${setForDatabase("pgraft.unlogged_caches", "cache")}`,
    },
  ],
  "`currval` and `lastval`": [
    {
      name: "a lastval() from before the move",
      session: ["select nextval('numbers'), lastval()"],
      fails: { query: "select lastval()", errors: [MOVED_ERROR] },
    },
    {
      name: "a view that calls currval()",
      database: "create sequence s; create view last as select currval('s'); grant all on s, last to app",
      session: ["select nextval('s')"],
      fails: { query: "table last", errors: [MOVED_ERROR] },
    },
    {
      name: "a lastval() that follows a new nextval()",
      session: ["select nextval('numbers'), lastval()", "discard all"],
      keeps: "select nextval('numbers') - lastval()",
    },
  ],
  "`currval` in a function that may catch errors": [{
    name: "a function that would hide the error of lastval()",
    database: `create sequence s; grant all on s to app; create function last_id() returns bigint language plpgsql
      as $$ begin return lastval(); exception when others then return null; end $$`,
    session: ["select nextval('s')"],
    ends: /currval.*function public.last_id/,
  }],
  "Migration disabled": [
    { name: "move_sessions turned off", session: ["set pgraft.move_sessions = off"], ends: /move_sessions off/ },
    {
      name: "move_sessions turned off for its role",
      later: "alter role $ROLE set pgraft.move_sessions = off",
      ends: /move_sessions off/,
    },
  ],
  "A changed login": [
    { name: "a dropped role", later: "drop role $ROLE", ends: /shut down for a planned operation/ },
    { name: "a changed password", later: "alter role $ROLE password 'other'", ends: /password authentication failed/ },
    { name: "a role that has become NOLOGIN", later: "alter role $ROLE nologin", ends: /not permitted to log in/ },
  ],
  "An open transaction": [{
    name: "an open transaction",
    session: ["begin"],
    // It runs until the server stops, so PostgreSQL's own message may come first.
    ends: /does not finish its transaction|administrator command/,
  }],
};

/** Asserts that the cases have the rows of the documentation's table, each with its verdict: "moves" or "ends". */
async function assertCasesMatchDocumentation(): Promise<void> {
  const page = await Deno.readTextFile(new URL("../../../docs/reference/session-migration.md", import.meta.url));
  const tableRows = [...page.matchAll(/^\| (.+?) +\| (moves|ends) +\|/gm)];
  const documented = tableRows.map(([, title, verdict]) => `${title}: ${verdict}`);

  const tested = Object.entries(CASES).flatMap(([title, cases]) =>
    cases.map(({ ends }) => `${title}: ${ends ? "ends" : "moves"}`)
  );

  assertEquals([...new Set(tested)], documented);
}

const ALL_CASES = Object.values(CASES).flat();

/**
 * A router waits ten seconds for the search of a database, including the time in the queue. A slow machine cannot
 * search the databases of all cases in that time, so they take turns.
 */
const DATABASES_PER_GROUP = 5;

/** Divides the cases into the groups that switch over together. The first has those of the common database. */
function groupCases(): StateCase[][] {
  const withOwnDatabase = ALL_CASES.filter(({ database }) => database);
  const groups = Map.groupBy(withOwnDatabase, (_, index) => Math.floor(index / DATABASES_PER_GROUP));
  return [ALL_CASES.filter(({ database }) => !database), ...groups.values()];
}

/** The name of the case's own database and role, such as `state_07`. */
function ownNameOf(stateCase: StateCase): string {
  return `state_${String(ALL_CASES.indexOf(stateCase)).padStart(2, "0")}`;
}

async function createDatabase(cluster: PgCluster, name: string, sql: string): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query(`create database ${name}`);
  using connection = await primary.connect(name);
  await connection.query(sql);
}

async function dropDatabase(cluster: PgCluster, name: string): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query(`drop database ${name} with (force)`);
}

/** Creates the case's own database and role, if it needs them, and opens its session. */
async function openSession(cluster: PgCluster, stateCase: StateCase): Promise<TestSession> {
  const { database, later, isSuperuser } = stateCase;
  const { primary } = await cluster.settled();
  const ownName = ownNameOf(stateCase);
  if (database) await createDatabase(cluster, ownName, database);
  if (later) await primary.query(`create role ${ownName} login password '${TEST_PASSWORD}' in role first_name`);

  // For variety, the cases are spread over the three routers, and every second one uses TLS.
  const number = ALL_CASES.indexOf(stateCase);
  const { router } = cluster.node(1 + number % 3);
  const tls = number % 2 === 0 ? OVER_TLS : {};
  const sharedRole = isSuperuser ? "postgres" : "app";
  const session = await openTestSession(router.readWrite, {
    database: database ? ownName : "common",
    user: later ? ownName : sharedRole,
    ...tls,
  });

  for (const query of stateCase.session ?? []) await session.client.query(query);
  if (later) await primary.query(later.replace("$ROLE", ownName));
  return session;
}

interface OpenCase extends Omit<StateCase, "session"> {
  readonly session: TestSession;
  /** What `keeps` has returned before the switchovers. */
  readonly resultBefore: string | null;
}

/** Opens the sessions of the cases, which stay open until `stack` is disposed of. */
async function openCases(
  cluster: PgCluster,
  cases: readonly StateCase[],
  stack: AsyncDisposableStack,
): Promise<OpenCase[]> {
  const opened: OpenCase[] = [];
  for (const stateCase of cases) {
    const session = stack.use(await openSession(cluster, stateCase));
    const resultBefore = stateCase.keeps ? await session.value(stateCase.keeps) : null;
    opened.push({ ...stateCase, session, resultBefore });
  }
  return opened;
}

async function assertMoved({ session, keeps, resultBefore, fails }: OpenCase): Promise<void> {
  if (keeps) assertEquals(await session.value(keeps), resultBefore);
  else assertEquals(await session.value("select 1"), "1");

  if (!fails) return;
  for (const error of fails.errors) await assertRejects(() => session.value(fails.query), Error, error);
}

/** Checks what an operator is told about a database before a switchover, even if it has no session. */
async function runReportSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  // The doctor examines databases in the order of their names until its time is up, so this one comes first.
  await createDatabase(cluster, "at_risk", `${CREATE_STAGING}; ${CREATE_SET_CONTEXT}`);

  await t.step("a dry run lists an unlogged table with its database and its size", async () => {
    assertMatch(await runCtl(cluster, "switchover --dry-run"), /public.staging in at_risk: \d/);
  });

  await t.step("the doctor names a function that computes a setting name", async () => {
    await untilTrue("the doctor names it", async () => {
      const { out } = await tryCtl(cluster, "health doctor");
      return /function\s+public.set_context/.test(out);
    });
  });

  await dropDatabase(cluster, "at_risk");
}

/** Takes a group of cases through a dry run and two switchovers. */
async function runStepsOnGroup(t: Deno.TestContext, cluster: PgCluster, group: readonly StateCase[]): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const cases = await openCases(cluster, group, stack);

  await t.step("a dry run names every reason, except changes that only a new login would show", async () => {
    const dryRun = await runCtl(cluster, "switchover --dry-run");

    for (const { ends, later } of cases) if (ends && !later) assertMatch(dryRun, ends);
  });

  await switchOverAndSettle(cluster);
  for (const { name, session, ends } of cases) {
    if (ends) await t.step(`a session ends with ${name}`, async () => assertMatch(await session.ended(), ends));
  }

  // The second switchover shows that a restored session can move again.
  await switchOverAndSettle(cluster);
  for (const openCase of cases.filter(({ ends }) => !ends)) {
    await t.step(`a session moves twice with ${openCase.name}`, () => assertMoved(openCase));
  }
}

async function createCommonDatabase(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("create database common owner app");
  using connection = await primary.connect("common");
  await connection.query(COMMON_DATABASE);
}

async function runStepsOnCases(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await t.step("the cases cover the documentation's table", assertCasesMatchDocumentation);
  await runReportSteps(t, cluster);

  await createCommonDatabase(cluster);
  for (const [index, group] of groupCases().entries()) {
    await t.step(`group ${index + 1}:`, (t) => runStepsOnGroup(t, cluster, group));
    for (const stateCase of group) if (stateCase.database) await dropDatabase(cluster, ownNameOf(stateCase));
  }

  await t.step("the INSERT that was sent together with a PREPARE has run only once", async () => {
    const { primary } = await cluster.settled();
    using connection = await primary.connect("common");

    const { rows } = await connection.query("select count(*) from marks");

    assertEquals(rows, [["1"]]);
  });
}

/** Runs a step for each case. If one fails, it throws after the last, so that the cluster is not used further. */
export async function runSessionStateSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const isOk = await t.step("session state:", (t) => runStepsOnCases(t, cluster));
  assert(isOk, "Not tried: what follows the steps for session state");
}
