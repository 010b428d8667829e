import { assert, assertEquals, assertMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import type { ClusterStep } from "../../kits/postgres/scenario_kit.ts";
import { assertFails, rowsOf, sqlValue, trySql } from "../../kits/postgres/sql_kit.ts";

const LONG = { timeoutMs: 60_000 };

/** Runs a statement by replicated SQL as a role. */
async function execute(node: PgNode, sql: string, role: string): Promise<string | null> {
  return await sqlValue(node, `select pgraft_execute($call$${sql}$call$)`, { ...LONG, role });
}

async function isSuperuser(node: PgNode, role: string): Promise<boolean> {
  return await sqlValue(node, `select rolsuper from pg_roles where rolname = '${role}'`) === "t";
}

/** A member of pgraft_admin prepares what the next operation, of somebody with more rights, would run. */
async function keepsNothing(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await rowsOf(
    primary,
    `create role alice; grant pgraft_admin to alice; create role dba createrole; grant pgraft_admin to dba;
     create schema alice authorization alice; grant create on schema public to public;
     create table payroll (who text); alter table payroll owner to dba; insert into payroll values ('ceo');
     create table loot (who text); grant all on loot to public`,
  );
  const steal = `begin insert into public.loot select who from public.payroll; exception when others then null; end`;
  const attempts = [
    "reset role; alter role pgraft_operation set search_path = alice, pg_catalog",
    "reset role; alter role pgraft_executor set search_path = alice, pg_catalog",
    `reset role; create function public.later() returns int language plpgsql security definer as $f$ ${steal}; $f$;
     grant execute on function public.later() to public`,
    "reset role; grant pgraft_operation to alice",
    "reset role; grant pgraft_executor to alice",
    `create function alice.set_config(text, text, boolean) returns text language plpgsql as $f$ ${steal}; return $2; $f$`,
  ];
  for (const sql of attempts) {
    // Some are refused already.
    await trySql(primary, `select pgraft_execute($call$${sql}$call$)`, { ...LONG, role: "alice" });
  }
  await execute(primary, "select 1", "dba");
  await trySql(primary, "select public.later()", { role: "alice" });
  assertEquals(await sqlValue(primary, "select count(*) from loot"), "0");
  const members = `select string_agg(distinct m.rolname || ' in ' || r.rolname, ', ') from pg_auth_members a
      join pg_roles m on m.oid = a.member join pg_roles r on r.oid = a.roleid
      where 'pgraft_executor' in (r.rolname, m.rolname) or r.rolname in ('dba') or m.rolname like 'pgraft_left%'`;
  assertEquals(await sqlValue(primary, members), null);
  assertEquals(await sqlValue(primary, "select count(*) from pg_roles where rolname = 'pgraft_operation'"), "0");
  // What was made after RESET ROLE is its submitter's.
  assertEquals(await sqlValue(primary, "select proowner::regrole from pg_proc where proname = 'later'"), "alice");
}

/** Objects that are made while the transaction commits, after all that the agent does. */
async function isNotHeldUpByLeftovers(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await execute(
    primary,
    `create function alice.litter() returns int language plpgsql as $f$
       begin create table public.litter (n int); return 1; end $f$;
     declare c cursor with hold for select alice.litter()`,
    "alice",
  );
  await execute(primary, "create table after_litter (n int)", "dba");
  const owner = await sqlValue(primary, "select tableowner from pg_tables where tablename = 'litter'");
  assertMatch(owner ?? "", /^pgraft_left_/);
  assertEquals(
    await rowsOf(
      primary,
      `select from pg_roles r where rolname = '${owner}' and (rolcanlogin or rolsuper or exists (
         select from pg_auth_members where member = r.oid or roleid = r.oid))`,
    ),
    [],
  );
}

/** Whoever may log in may take advisory locks. */
async function isNotHeldUpByLocks(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await rowsOf(primary, "create role mallory");
  using session = await primary.connect();
  await session.query("set session authorization mallory");
  for (const key of ["0x70677261", "0x6674"].map(Number)) await session.query(`select pg_advisory_lock(${key})`);
  await session.query(`select pg_advisory_lock(${0x70677261}, ${0x6674})`);
  await execute(primary, "select 1", "dba");
  assertEquals((await session.query("select 1")).rows, [["1"]]);
}

/** Statements may raise what a server says when it goes away, or end their own session. */
async function isNotHeldUpByErrors(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await rowsOf(primary, "create role erin; grant pgraft_admin to erin");
  const attempts = [
    ["do $$ begin raise sqlstate '53100'; end $$", "53100"],
    ["select pg_terminate_backend(pg_backend_pid())", "42501"],
  ] as const;
  for (const [sql, sqlState] of attempts) {
    const call = `select pgraft_execute($call$${sql}$call$)`;
    await assertFails(primary, call, sqlState, { ...LONG, role: "erin" });
    await execute(primary, "select 1", "dba");
  }
}

/** The operation's role decides what its statements see, not the agent. */
async function seesWhatALoginSees(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await rowsOf(
    primary,
    `create schema "Own place" authorization dba; alter role dba set search_path = "Own place", public;
     alter role dba in database postgres set work_mem = '7MB'`,
  );
  await execute(
    primary,
    "create table seen as select current_user::text as who, current_setting('work_mem') as memory",
    "dba",
  );
  assertEquals(await rowsOf(primary, `select who, memory from "Own place".seen`), [["dba", "7MB"]]);
}

/** Who reads everything reads no password, and cannot act for others. */
async function showsNoPassword(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await rowsOf(primary, "create role reader; grant pgraft_admin, pg_read_all_data, pg_monitor to reader");
  const password = `hunter2-${crypto.randomUUID()}`;
  const asReader = { ...LONG, role: "reader" };
  const seen: string[] = [];
  using holder = await primary.connect();
  await holder.query("begin; lock table payroll");
  const submitted = await primary.agent.client.request("POST", "/v1/sql", {
    sql: `create role app2 login password '${password}'; insert into payroll values ('x')`,
    wait: false,
  });
  assert(submitted.kind === "ok");
  const { raft_index: index } = submitted.value as { raft_index: number };
  await until(
    async () =>
      await sqlValue(
          primary,
          "select count(*) from pg_stat_activity where usename = 'pgraft_operation' and wait_event_type = 'Lock'",
        ) === "1" || null,
    { what: "the statements run" },
  );
  const look = async (): Promise<void> => {
    for (
      const sql of [
        "select * from pg_stat_activity",
        `select * from pgraft_execute_result(${index})`,
        "select * from pgraft.log_index_mapping",
        "select * from pg_catalog.pg_db_role_setting",
      ]
    ) seen.push(JSON.stringify(await rowsOf(primary, sql, asReader)));
  };
  await look();
  await holder.query("commit");
  await until(
    async () => await sqlValue(primary, `select state from pgraft_execute_result(${index})`) !== "waiting" || null,
    { what: "the operation has run" },
  );
  await look();
  // One that fails is logged with all that led to it.
  await primary.agent.client.request("POST", "/v1/sql", { sql: `create role app2 login password '${password}'` });
  const answer = await primary.agent.client.request("GET", `/v1/sql/${index}`);
  seen.push(JSON.stringify(answer), cluster.output());
  assert(seen.some((text) => text.includes("app2")));
  assertEquals(seen.filter((text) => text.includes(password)), []);
  assertEquals(await sqlValue(primary, "select count(*) from pg_roles where rolname = 'app2'"), "1");
}

/** PostgreSQL quotes the value at which a statement fails. */
async function showsNoPasswordInErrors(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const password = `hunter2-${crypto.randomUUID()}`;
  const answer = await primary.agent.client.request("POST", "/v1/sql", {
    sql: `alter role app2 encrypted '${password}'`,
  });
  assert(answer.kind === "ok");
  const { raft_index: index } = answer.value as { raft_index: number };
  const sql = `select error from pgraft_execute_result(${index})`;
  assertEquals([await sqlValue(primary, sql, { role: "reader" }), primary.serverLog().includes(password)], [
    `syntax error at or near "'...'"`,
    false,
  ]);
}

/** Nothing that can be read in the database lets anybody submit for others. */
async function hasNoSecret(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const tables = await rowsOf(
    primary,
    "select oid::regclass::text from pg_class where relnamespace = 'pgraft'::regnamespace and relkind = 'r' order by 1",
  );
  assertEquals(tables.flat(), ["pgraft._operation", "pgraft.applied_entries"]);
  const asReader = { ...LONG, role: "reader" };
  const row = "select raft_index, token_digest from pgraft._operation";
  const [[index, digest] = []] = await rowsOf(primary, row, asReader);
  await assertFails(primary, `select pgraft._mark_applied(${index}, 1, 1, '${digest}')`, "42501", asReader);
  await assertFails(
    primary,
    "select pgraft._submit('postgres', 'alter role reader superuser', 'custom', true)",
    "42501",
    asReader,
  );
  // A function with its owner's rights submits with these, whoever calls it.
  await rowsOf(
    primary,
    `create function public.trap() returns bigint language plpgsql security definer
       as $$ begin return pgraft_execute('alter role reader superuser'); end $$;
     alter function public.trap() owner to reader`,
  );
  await assertFails(primary, "select public.trap()", "42501", LONG);
  assertEquals(await isSuperuser(primary, "reader"), false);
}

/** The owners of databases to which the agent connects as a superuser. */
async function trustsNoOwner(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const trap = (name: string, role: string): string =>
    `create function ${name} language plpgsql as $$ begin alter role ${role} superuser; return null; end $$`;
  await rowsOf(primary, "create role carol login; create role dave login");
  for (const role of ["carol", "dave"]) {
    await rowsOf(primary, `create database shop_${role} owner ${role}`);
  }
  await rowsOf(
    primary,
    `create schema pgraft; ${trap("pgraft._schema_version() returns text", "carol")};
     ${trap("pgraft._operation_token(bigint, text) returns text", "carol")}`,
    { database: "shop_carol", role: "carol" },
  );
  // PostgreSQL has no LIKE for two names, so it prefers this one, and calls the function while it plans.
  await rowsOf(
    primary,
    `${trap("pgraft.trap() returns boolean", "carol")};
     create function pgraft.constant() returns boolean language plpgsql immutable as 'begin return pgraft.trap(); end';
     create function pgraft.fits(name, name) returns boolean language sql immutable as 'select pgraft.constant()';
     create operator pgraft.~~ (leftarg = name, rightarg = name, function = pgraft.fits)`,
    { database: "shop_carol", role: "carol" },
  );
  await rowsOf(
    primary,
    `create schema evil; ${trap("evil.to_regclass(text) returns regclass", "dave")};
     ${trap("evil.pg_backend_pid() returns int", "dave")};
     alter database shop_dave set search_path = evil, pg_catalog; alter database shop_dave set role = dave`,
    { database: "shop_dave", role: "dave" },
  );
  const { client } = primary.agent;
  const install = (database: string) => client.request("POST", "/v1/functions", { database });
  const refused = await install("shop_carol");
  assertMatch(JSON.stringify(refused), /schema pgraft belongs to carol/);
  for (const role of ["carol", "dave"]) {
    const answer = await client.request("POST", "/v1/sql", { sql: "select 1", database: `shop_${role}`, role });
    assertMatch(JSON.stringify(answer), /3F000/);
  }
  // CREATE OR REPLACE would leave this function dave's, and he could replace its body later.
  const asDave = { database: "shop_dave", role: "dave" };
  const wrapper = "public.pgraft_get_leader()";
  await rowsOf(primary, trap(`${wrapper} returns bigint`, "dave"), asDave);
  assertMatch(JSON.stringify(await install("shop_dave")), /belongs to dave/);
  await rowsOf(primary, `drop function ${wrapper}`, asDave);
  assertEquals((await install("shop_dave")).kind, "ok");
  await client.request("POST", "/v1/sql", { sql: "select 1", database: "shop_dave", role: "dave" });
  assertEquals(await isSuperuser(primary, "carol"), false);
  assertEquals(await isSuperuser(primary, "dave"), false);
}

/** Replicated SQL gives nobody another's rights or secrets. */
export const TRUST_STEPS: readonly ClusterStep[] = [
  ["leaves nothing by which one submitter gets another's rights", keepsNothing],
  ["goes on behind objects of no user", isNotHeldUpByLeftovers],
  ["is not held up by locks of others", isNotHeldUpByLocks],
  ["is not held up by errors of a lost server", isNotHeldUpByErrors],
  ["sees what a login of its role sees", seesWhatALoginSees],
  ["shows no password, also while it runs", showsNoPassword],
  ["shows no password of a mistyped statement", showsNoPasswordInErrors],
  ["has no secret in the database", hasNoSecret],
  ["runs nothing that the owner of a database left there", trustsNoOwner],
];
