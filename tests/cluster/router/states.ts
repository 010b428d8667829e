/**
 * Runs each row of the table in docs/reference/session-migration.md through two switchovers.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import {
  openTestSession,
  OVER_TLS,
  type PgQuery,
  switchOverAndSettle,
  type TestSession,
} from "../../kits/postgres/session_kit.ts";
import { ROUTER } from "../../wording/patterns/router.ts";

const COMPUTED_NAME = /computed name/;
const COMPUTED_NAME_IN_ENTER = /computed name.*function public.enter/;
const DISABLED = /move_sessions off/;
const MOVED = "has moved to another server";
const PREPARED_DAY = /prepared statement.*day/;

interface StateCase {
  /** SQL that the superuser runs in a database of the case's own. Without it the case uses the common database. */
  readonly database?: string;
  /** SQL that the superuser runs once the session is open. `%` stands for a role of the case's own. */
  readonly later?: string;
  readonly isSuperuser?: true;
  /** The queries that give the session its state. */
  readonly session: readonly PgQuery[];
  /** A query that must return the same result before and after the migration. */
  readonly same?: PgQuery;
  /** A query that must fail with this error after the migration. */
  readonly fails?: readonly [query: PgQuery, error: string];
  /** If set, the session must be terminated with this message. */
  readonly ends?: RegExp;
}

/** The other cases share a database, which is like that of an ordinary application. */
const COMMON = `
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
const HELPER = `create function set_context(k text, v text) returns text language sql
  as $$ select set_config('ctx.' || k, v, false) $$`;
const STAGING = "create unlogged table staging as select 1 as n";
const OWN_STAGING = `${STAGING}; grant all on staging to app`;
const NAMED = { name: "twice", text: "select 2 * $1::int", values: [21] };
const STALE = { name: "all", text: "select * from wide" };
const OF_TENANT = { name: "tenant", text: "insert into only_a values (1)" };
const CURSOR = "begin; declare c cursor for select 1";
const STALE_PLAN_ERROR = "cached plan must not change result type";

/** Returns SQL that sets a `pgraft.*` parameter for the current database. */
function declare(name: string, value: string): string {
  return `do $$ begin execute format('alter database %I set pgraft.${name} = %L', current_database(), '${value}'); end $$`;
}

const CASES: Readonly<Record<string, readonly StateCase[]>> = {
  "Settings and roles": [
    {
      session: ["set work_mem = '7MB'; set timezone = 'Asia/Tokyo'; set search_path = a; set role reader"],
      same:
        "select concat_ws('|', current_user, session_user, current_setting('work_mem'), current_setting('search_path'), current_setting('timezone'))",
    },
    { session: ["set enable_nestloop = off; set enable_hashjoin = off; set enable_mergejoin = off"], same: "show jit" },
    { session: ["set jit_above_cost = 10"], same: "show jit" },
    { session: ["set jit = off"], same: "show jit" },
    { session: ["select set_limit(0.9)"], same: "select current_setting('pg_trgm.similarity_threshold')" },
  ],
  "Custom settings": [
    {
      session: ["set app.other = 'ü'; set app.empty = ''"],
      same: "select current_setting('app.other') || current_setting('app.empty')",
    },
    { session: ["select enter('b')"], same: "show app.hidden" },
    { session: ["select by_default()"], same: "show app.by_default" },
    {
      session: [
        "select ''::marked; create table if not exists marked_rows (m marked); insert into marked_rows default values",
      ],
      same: "show app.by_domain",
    },
    { session: ["select with_clause()"], same: "show app.by_clause" },
    {
      database: `${HELPER}; ${declare("session_settings", "ctx.unit")}; ${declare("session_settings_complete", "on")}`,
      session: ["select set_context('unit', 'b')"],
      same: "show ctx.unit",
    },
  ],
  "Settings for one transaction": [{
    session: [
      { text: "select set_config('app.once', $1, true)", values: ["b"] },
      "select for_transaction('b'), 'load', 'a heavy load'",
      "begin; set local app.once = 1; commit",
    ],
    same: "show app.once",
  }],
  "Computed setting names": [
    {
      database: HELPER,
      session: ["select set_context('unit', 'b')"],
      ends: /computed name.*function public.set_context/,
    },
    { session: ["select set_config('ctx.' || 'unit', 'b', false)"], ends: COMPUTED_NAME },
    {
      session: [{ text: "select set_config($1, $2, true)", values: ["app.bound", "b"] }],
      ends: COMPUTED_NAME,
    },
    {
      database:
        "create function enter(k text) returns void language plpgsql as $$ begin EXECUTE E'\\nSET ctx.' || k || ' = 1'; end $$",
      session: [],
      ends: COMPUTED_NAME_IN_ENTER,
    },
    {
      database:
        "create function enter(k text) returns void language plpgsql as $$ begin execute 'set local.' || k; end $$",
      session: [],
      ends: COMPUTED_NAME_IN_ENTER,
    },
    {
      database: "create function run(q text) returns void language plpgsql as $$ begin execute q || ';'; end $$",
      session: ["select run('set ctx.unit = 1')"],
      ends: /computed name.*function public.run/,
    },
  ],
  "Changed defaults": [
    { session: [], later: "alter role % set search_path = a", ends: /different parameter defaults.*search_path/ },
    {
      session: ["set role first_name"],
      later: "alter role first_name rename to other_name; create role first_name role %",
      ends: /different parameter defaults.*role/,
    },
    {
      database: `create extension pg_trgm; ${declare("similarity_threshold", "0.2").replace("pgraft", "pg_trgm")}`,
      session: ["select 'hello' % 'help'"],
      later: "alter role % set pg_trgm.similarity_threshold = 0.9",
      ends: /different parameter defaults.*similarity_threshold/,
    },
    { session: [], later: "alter role % set ctx.unit = 'a'", ends: /different parameter defaults.*ctx.unit/ },
  ],
  "Prepared statements": [
    { session: [], same: NAMED },
    ...["a", "b", "c"].map((name) => ({ session: ["prepare plan as select 1"], same: { name, text: "execute plan" } })),
    {
      session: [{ text: "set time zone 'UTC'", queryMode: "extended" }],
      same: { name: "plain", text: "select 'open' where 1 = $1", values: [1] },
    },
    { session: [], same: { name: "first", text: "-- one row\nselect 1\nfetch first 1 row only" } },
    { session: [CURSOR, { text: "fetch 5 from c", queryMode: "extended" }, { name: "end", text: "commit" }] },
    { session: ["prepare plus (int) as select $1 + 1;"], same: "execute plus(1)" },
    { session: [{ text: `select $1::int in (${"1,".repeat(20_000)}2)`, values: [2] }] },
  ],
  "`PREPARE` among other statements": [{
    session: ["prepare plus (int) as select $1 + 1; insert into marks values (1)"],
    ends: /prepared statement.*plus/,
  }],
  "A prepared `FETCH`": [{
    session: [CURSOR, { name: "next", text: "/* a page */ FETCH 5 from c" }, "commit"],
    ends: /prepared statement.*next/,
  }],
  "Stale prepared statements": [
    { session: [STALE, "alter table wide add m int"], fails: [STALE, STALE_PLAN_ERROR] },
    { session: ["set search_path = a", OF_TENANT, "reset search_path"], fails: [OF_TENANT, STALE_PLAN_ERROR] },
  ],
  "Constants that would be read differently": [
    {
      session: ["prepare day as select '01/02/2026'::date", "set datestyle = dmy"],
      ends: PREPARED_DAY,
    },
    { session: ["prepare moment as select 'now'::timestamptz"], ends: /prepared statement.*moment/ },
    { session: ["prepare span as select $$[now,)$$::tstzrange"], ends: /prepared statement.*span/ },
    {
      session: ["set datestyle = dmy; prepare day as select '01/02/2026'::date; reset datestyle"],
      ends: PREPARED_DAY,
    },
    {
      session: ["set transform_null_equals = on", "prepare nothing as select null::int = null", "reset all"],
      ends: /prepared statement.*nothing/,
    },
  ],
  "Known extensions": [
    {
      database: `create extension pg_trgm; ${declare("similarity_threshold", "0.2").replace("pgraft", "pg_trgm")}`,
      session: [],
      same: "select 'hello' % 'help'",
    },
    { session: [], same: "select digest('a', 'md5')::text || similarity('ab', 'abc')" },
    {
      database:
        `create schema pgraft; create function pgraft.own() returns int language c as 'pg_buffercache', 'pg_buffercache_pages';
      create function own() returns int language c as 'pg_buffercache', 'pg_buffercache_pages'; ${
          declare("stateless", "own")
        }`,
      session: [],
    },
  ],
  "Other extensions and languages": [{
    database: "create function own() returns int language c as 'pg_buffercache', 'pg_buffercache_pages'",
    session: [],
    ends: /backend state.*public.own/,
  }],
  "Unreadable state in the backend": [
    { session: ["select setseed(0.5)"], ends: /setseed/ },
    { isSuperuser: true, session: ["/* x */ load 'auto_explain'"], ends: /LOAD/ },
    {
      isSuperuser: true,
      session: ["select pg_replication_origin_create('o'), pg_replication_origin_session_setup('o')"],
      ends: /origin_session_setup/,
    },
    {
      database: "create function plans() returns void language plpgsql as $$ begin load 'auto_explain'; end $$",
      session: [],
      ends: /LOAD in function public.plans/,
    },
  ],
  "Too much state": [
    {
      session: ["select length(set_config('app.large', repeat('x', 20000000), false))"],
      ends: /too many parameters or prepared/,
    },
  ],
  "Temporary objects, held cursors, advisory locks": [
    { session: ["create temp table t (n int)"], ends: /temporary table/ },
    {
      isSuperuser: true,
      session: ["select pg_create_physical_replication_slot('mine', true, true)"],
      ends: /temporary object/,
    },
    { session: ["declare c cursor with hold for select 1"], ends: /WITH HOLD cursor|administrator command/ },
    { session: ["select pg_advisory_lock(7)"], ends: /advisory lock/ },
  ],
  "`LISTEN`": [{ session: ["listen news"], ends: /listens for notifications/ }],
  "Unlogged relations with content": [
    { database: OWN_STAGING, session: [], ends: /unlogged relation.*public.staging/ },
    {
      database: `create table parent (n int primary key); insert into parent values (1); grant all on parent to app;
        create unlogged table child (n int references parent); insert into child values (1)`,
      session: [],
      ends: /unlogged relation.*public.child/,
    },
    {
      database: "create unlogged sequence ids; grant all on ids to app",
      session: ["select nextval('ids')"],
      ends: /unlogged relation.*public.ids/,
    },
  ],
  "Empty, cached or inaccessible unlogged relations": [
    { session: [], same: "select count(*) from unused" },
    {
      database: `${STAGING}; create unlogged table cache (id serial, t text); grant all on cache to app;
        insert into cache (t) values ('x'); ${declare("unlogged_caches", "cache")}`,
      session: [],
    },
  ],
  "`currval` and `lastval`": [
    {
      session: ["select nextval('numbers'), lastval()"],
      fails: ["select lastval()", MOVED],
    },
    {
      database: "create sequence s; create view last as select currval('s'); grant all on s, last to app",
      session: ["select nextval('s')"],
      fails: ["table last", MOVED],
    },
    {
      session: ["select nextval('numbers'), lastval()", "discard all"],
      same: "select nextval('numbers') - lastval()",
    },
  ],
  "`currval` in a function that may catch errors": [{
    database: `create sequence s; grant all on s to app; create function last_id() returns bigint language plpgsql
      as $$ begin return lastval(); exception when others then return null; end $$`,
    session: ["select nextval('s')"],
    ends: /currval.*function public.last_id/,
  }],
  "Migration disabled": [
    { session: ["set pgraft.move_sessions = off"], ends: DISABLED },
    { session: [], later: "alter role % set pgraft.move_sessions = off", ends: DISABLED },
  ],
  "A changed login": [
    { session: [], later: "drop role %", ends: /shut down for a planned operation/ },
    { session: [], later: "alter role % password 'other'", ends: /password authentication failed/ },
    { session: [], later: "alter role % nologin", ends: /not permitted to log in/ },
  ],
  "An open transaction": [{ session: ["begin"], ends: /does not finish its transaction|administrator command/ }],
};

/** Returns the title and the verdict of each row of the documentation's table. */
async function documentedRows(): Promise<string[][]> {
  const text = await Deno.readTextFile(new URL("../../../docs/reference/session-migration.md", import.meta.url));
  return [...text.matchAll(/^\| (.+?) +\| (moves|ends) +\|/gm)].map((row) => row.slice(1));
}

async function openCase(cluster: PgCluster, stateCase: StateCase, number: number): Promise<TestSession> {
  const { primary } = await cluster.settled();
  const name = `state_${String(number).padStart(2, "0")}`;
  if (stateCase.database) {
    await primary.query(`create database ${name}`);
    using connection = await primary.connect(name);
    await connection.query(stateCase.database);
  }
  if (stateCase.later) {
    await primary.query(`create role ${name} login password '${TEST_PASSWORD}' in role first_name`);
  }

  // The cases are spread over the three routers, and every second one uses TLS.
  const session = await openTestSession(cluster.node(1 + number % 3).router.readWrite, {
    database: stateCase.database ? name : "common",
    user: stateCase.later ? name : stateCase.isSuperuser ? "postgres" : "app",
    ...number % 2 === 0 && OVER_TLS,
  });
  for (const query of stateCase.session) await session.client.query(query);
  if (stateCase.later) await primary.query(stateCase.later.replace("%", name));
  return session;
}

/** Checks that every session either keeps its state, or is terminated with the documented reason. */
export async function movesOrEndsAsDocumented(cluster: PgCluster): Promise<void> {
  assertEquals(
    Object.entries(CASES).flatMap(([row, cases]) =>
      [...new Set(cases.map(({ ends }) => ends ? "ends" : "moves"))].map((verdict) => [row, verdict])
    ),
    await documentedRows(),
  );

  await using stack = new AsyncDisposableStack();
  const { primary } = await cluster.settled();
  await primary.query("create database common owner app");
  using common = await primary.connect("common");
  await common.query(COMMON);

  const openCases = [];
  const cases = Object.values(CASES).flat();
  for (const [number, stateCase] of cases.entries()) {
    const session = stack.use(await openCase(cluster, stateCase, number));
    openCases.push({ ...stateCase, session, before: stateCase.same ? await session.value(stateCase.same) : "1" });
  }

  const dryRun = await runCtl(cluster, "switchover --dry-run");
  assertMatch(dryRun, /public.staging in state_\d+: \d/);
  for (const { ends, later } of openCases) {
    if (ends && !later) assertMatch(dryRun, ends);
  }
  await until(async () => /function\s+public.set_context/.test((await tryCtl(cluster, "health doctor")).out) || null, {
    what: "the doctor names the function",
  });

  await switchOverAndSettle(cluster);
  for (const { session, ends } of openCases) {
    if (ends) assertMatch(await session.ended(), ends);
  }

  await switchOverAndSettle(cluster);
  for (const { session, same = "select 1", before, ends, fails } of openCases) {
    if (ends) continue;
    assertEquals(await session.value(same), before, JSON.stringify(same));
    if (fails) await assertRejects(() => session.value(fails[0]), Error, fails[1]);
    if (fails?.[1] === STALE_PLAN_ERROR) {
      await assertRejects(() => session.value(fails[0]), Error, ROUTER.prepareFailed);
    }
  }

  // The INSERT next to a PREPARE has not been run a second time.
  using last = await (await cluster.settled()).primary.connect("common");
  assertEquals((await last.query("select count(*) from marks")).rows, [["1"]]);
}
