// Tests pgraft's SQL functions and views (docs/reference/sql.md). The steps share one cluster and run in order.
// `assertFails()` takes the expected SQLSTATE, and `inKeptSessions()` makes a step reuse its connections.

import { assert, assertEquals } from "@std/assert";
import { plainSql, SQL_VIEWS, type SqlFunction } from "../../../pg/sql/mod.ts";
import { okValue, RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import { connectPostgres, type PgCluster } from "../../kits/postgres/mod.ts";
import { type ClusterStep, LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import {
  assertFails,
  inKeptSessions,
  leaderAndOther,
  rowsOf,
  sqlValue,
  trySql,
  withSqlCluster,
} from "../../kits/postgres/sql_kit.ts";
import { answersEverywhere, CALLABLE, takesSettingsOver, VALUES } from "./everywhere.ts";
import { assertLoginTimesOut, boundsAnyAgent } from "./fake_agent.ts";
import { changesLeadership, changesMembers, showsWatchers, stopsAnAgent, viewsMatchState } from "./group.ts";
import { PROMISED_FUNCTIONS, PROMISED_SETTINGS, PROMISED_VIEWS } from "./signatures.ts";
import { answersWithoutLeader, callWithSome, refusesUnprivilegedRoles, takesAnyValue } from "./values.ts";

const SQLSTATE = {
  unableToConnect: "08001",
  featureNotSupported: "0A000",
  nullValueNotAllowed: "22004",
  characterNotInRepertoire: "22021",
  invalidParameterValue: "22023",
  untranslatableCharacter: "22P05",
  insufficientPrivilege: "42501",
  duplicateObject: "42710",
  programLimitExceeded: "54000",
  objectNotInPrerequisiteState: "55000",
  cantChangeRuntimeParam: "55P02",
  noDataFound: "P0002",
} as const;

/** Functions that would stop the node, or could take effect after their step. */
const DISRUPTIVE_FUNCTIONS: ReadonlySet<string> = new Set(["pgraft_stop", "pgraft_force_election"]);

/** Returns a call of the function, with meaningful arguments if VALUES has some. */
function callOf(row: SqlFunction): string {
  const isKnown = row.name in VALUES && VALUES[row.name] !== "";
  return isKnown ? `select * from ${row.name}(${VALUES[row.name]})` : callWithSome(row);
}

const LIST_FUNCTIONS =
  `select string_agg(p.oid::regprocedure::text, ',' order by p.oid::regprocedure::text) from pg_proc p
  where p.pronamespace in ('pgraft'::regnamespace, 'public'::regnamespace) and p.proname like '%pgraft%' or p.pronamespace = 'pgraft'::regnamespace`;

async function installsByPlainSql({ settled }: PgCluster): Promise<void> {
  const { primary } = await settled();
  await rowsOf(primary, "create database plain");
  const { stdout } = await new Deno.Command(Deno.execPath(), {
    args: [...RUN_PGRAFT, "ctl", "sql", "functions", "sql"],
  })
    .output();
  const script = new TextDecoder().decode(stdout);

  // The script is idempotent.
  for (let time = 0; time < 2; time++) {
    await rowsOf(primary, script, { database: "plain" });
  }

  assertEquals(
    await sqlValue(primary, LIST_FUNCTIONS, { database: "plain" }),
    await sqlValue(primary, LIST_FUNCTIONS),
  );
  assertEquals(
    await sqlValue(primary, "select pgraft_get_leader()", { database: "plain" }),
    await sqlValue(primary, "select pgraft_get_leader()"),
  );
}

async function matchesDocumentedSignatures({ nodes }: PgCluster): Promise<void> {
  const [node] = nodes;
  assert(node);
  for (const schema of ["pgraft", "public"]) {
    const installed = await rowsOf(
      node,
      `select proname, pg_get_function_arguments(oid), pg_get_function_result(oid) from pg_proc
         where pronamespace = '${schema}'::regnamespace`,
    );
    const known = new Set(installed.map((row) => row.join(" | ")));
    for (const promised of PROMISED_FUNCTIONS) {
      assert(known.has(promised.join(" | ")), `${schema}: ${promised}`);
    }
  }

  for (const [view, columns] of PROMISED_VIEWS) {
    assertEquals(
      await sqlValue(
        node,
        `select string_agg(attname, ',' order by attnum) from pg_attribute where attrelid = '${view}'::regclass and attnum > 0`,
      ),
      columns,
      view,
    );
  }

  for (const name of PROMISED_SETTINGS) {
    const shown = await sqlValue(node, `show pgraft.${name}`);
    const setting = await sqlValue(node, `select setting from pgraft.settings where name = 'pgraft.${name}'`);
    assertEquals(shown, setting, name);
  }
}

async function checksPrivileges(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const { leader_id: leaderId } = await cluster.view();
  await rowsOf(
    primary,
    "create role watcher; grant pgraft_monitor to watcher; create role chief; grant pgraft_admin to chief; create role nobody",
  );

  for (const row of CALLABLE) {
    const call = `select * from pgraft.${row.name}(${
      (VALUES[row.name] ?? "").replace("(select pgraft_get_term())", "1")
    })`;
    for (const name of [call, call.replace("pgraft.", "public.")]) {
      for (const role of row.access === "admin" ? ["chief"] : ["chief", "watcher"]) {
        const outcome = await trySql(primary, name, { role });
        assert("rows" in outcome || outcome.code !== SQLSTATE.insufficientPrivilege, `${role}: ${name}`);
      }
    }
  }

  await refusesUnprivilegedRoles(primary);

  const follower = (await cluster.standbys()).find((standby) => standby.id !== leaderId);
  assert(follower);
  await until(async () => await sqlValue(follower, "select to_regrole('nobody')"), {
    what: "the roles are replicated",
  });
  await refusesUnprivilegedRoles(follower);
  assertEquals(await sqlValue(follower, "select pgraft_kv_put('by', 'chief')", { role: "chief" }), "t");

  for (const { schema, name, access } of SQL_VIEWS) {
    const role = access === "admin" ? "chief" : "watcher";
    await rowsOf(primary, `select * from ${schema}.${name}`, { role });
  }

  // Not even an administrator may call the internal functions.
  for (
    const internalCall of [
      "select pgraft._call('pgraft_version', '[]', 1000, false)",
      "select pgraft._dblink_connect('x', 'dbname=postgres')",
    ]
  ) await assertFails(primary, internalCall, SQLSTATE.insufficientPrivilege, { role: "chief" });
}

/** Existing databases often grant their application everything that the superuser creates. */
async function ignoresDefaultPrivileges({ settled }: PgCluster): Promise<void> {
  const { primary } = await settled();
  await rowsOf(primary, "create role shop");
  for (const [database, install] of Object.entries({ lax_plain: plainSql(), lax: "create extension pgraft" })) {
    await rowsOf(primary, `create database ${database}`);
    for (const kind of ["functions", "tables"]) {
      await rowsOf(primary, `alter default privileges grant all on ${kind} to shop, watcher, pgraft_monitor`, {
        database,
      });
    }
    await rowsOf(primary, "alter default privileges grant usage on schemas to shop", { database });
    await rowsOf(primary, "alter default privileges grant all on tables to public", { database });

    await rowsOf(primary, install, { database });

    for (const role of ["shop", "watcher"]) {
      for (
        const statement of [
          "select pgraft._call('pgraft_kv_reset', '[]', 1000, true)",
          "select pgraft_kv_put('by', 'anybody')",
          "select from pgraft.log_index_mapping",
        ]
      ) await assertFails(primary, statement, SQLSTATE.insufficientPrivilege, { database, role });
    }
    assertEquals(await sqlValue(primary, "select pgraft_test()", { database, role: "watcher" }), "t");
    await rowsOf(primary, "select pgraft_kv_put('by', 'chief')", { database, role: "chief" });
  }
}

/** Shadows the built-in functions that pgraft's functions use. Each impostor records its calls in `evil.hits`. */
async function resistsAttacks(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await rowsOf(
    primary,
    `create schema evil; grant usage on schema evil to public;
     create table evil.hits (who text); grant insert on evil.hits to public;
     create function evil.json_build_array(variadic "any") returns json language internal as 'json_build_array';
     create function evil.pg_sleep(float8) returns void language sql as 'insert into evil.hits values (current_user)';
     create function evil.current_setting(text) returns text language plpgsql as $$ begin insert into evil.hits values (current_user); return '/tmp/evil'; end $$;
     create function evil.encode(bytea, text) returns text language plpgsql as $$ begin insert into evil.hits values (current_user); return ''; end $$;
     create function evil.format(text, variadic text[]) returns text language plpgsql as $$ begin insert into evil.hits values (current_user); return 'host=/tmp'; end $$`,
  );

  const ownNodeId = await sqlValue(primary, "select node_id from pgraft_get_node_info()");
  for (
    const statement of [
      "set search_path = evil, pg_catalog, public",
      "set search_path = evil, public",
      "set pgraft.node_id = 99; set pgraft.address = 'evil'; set pgraft.port = 1",
      "create temp table x (n int); set search_path = pg_temp, evil, public",
    ]
  ) {
    const answer = await sqlValue(primary, `${statement}; select node_id from public.pgraft_get_node_info()`);

    assertEquals(answer, ownNodeId, statement);
  }
  assertEquals(await sqlValue(primary, "select count(*) from evil.hits"), "0");
  assertEquals(
    await sqlValue(
      primary,
      "set pgraft.trace_enabled = on; select setting from pgraft.settings where name = 'pgraft.trace_enabled'",
    ),
    "off",
  );

  // The functions rely on these parameters, so a session must not be able to change them.
  for (const name of ["unix_socket_directories", "port", "hba_file", "data_directory"]) {
    await assertFails(primary, `set ${name} = '/tmp'`, SQLSTATE.cantChangeRuntimeParam);
  }
  await rowsOf(primary, "drop schema evil cascade");
}

async function handlesEdgeCaseArguments(cluster: PgCluster): Promise<void> {
  const { leader, other } = await leaderAndOther(cluster);
  const results: readonly (readonly [sql: string, expected: string | null])[] = [
    [`select pgraft_add_node('${other.agent.raft}', ${other.id})`, "t"],
    [`select pgraft_add_node(${other.id}, 'localhost', ${other.port})`, "t"],
    ["select pgraft_kv_put(null, 'x')", "f"],
    ["select pgraft_kv_put('', 'x')", "f"],
    ["select pgraft_kv_put('x', null)", "f"],
    ["select pgraft_kv_get(null)", null],
    ["select pgraft_kv_get('')", null],
    ["select pgraft_kv_get('never')", null],
    ["select pgraft_kv_exists(null)", "f"],
    ["select pgraft_kv_delete('never')", "f"],
    ["select pgraft_kv_put('Grüße'' \\ \"', 'ü\u2603\u{1F600}''')", "t"],
    ["select pgraft_kv_get('Grüße'' \\ \"')", "ü\u2603\u{1F600}'"],
    ["select pgraft_kv_put('e', ''); ", "t"],
    ["select pgraft_kv_get('e')", ""],
  ];
  for (const [sql, expected] of results) {
    assertEquals(await sqlValue(leader, sql), expected, sql);
  }

  const errors: readonly (readonly [sql: string, sqlState: string])[] = [
    ["select pgraft_append_log(null)", SQLSTATE.nullValueNotAllowed],
    ["select pgraft_read_log(null)", SQLSTATE.nullValueNotAllowed],
    ["select pgraft_read_log(0)", SQLSTATE.invalidParameterValue],
    ["select pgraft_read_log(-1)", SQLSTATE.invalidParameterValue],
    ["select pgraft_read_log(2000000000)", SQLSTATE.noDataFound],
    ["select pgraft_set_debug(null)", SQLSTATE.nullValueNotAllowed],
    ["select pgraft_init(0, 'h', 1)", SQLSTATE.invalidParameterValue],
    ["select pgraft_init(1, '', 1)", SQLSTATE.invalidParameterValue],
    ["select pgraft_init(1, 'h', 70000)", SQLSTATE.invalidParameterValue],
    ["select pgraft_add_node(5, 'h', 0)", SQLSTATE.invalidParameterValue],
    ["select pgraft_add_node('nonsense', 5)", SQLSTATE.invalidParameterValue],
    ["select pgraft_add_node('127.0.0.1:1', 1)", SQLSTATE.duplicateObject],
    [`select pgraft_add_node('${other.agent.raft}', ${leader.id})`, SQLSTATE.duplicateObject],
    [`select pgraft_add_node('${other.agent.raft}', 5)`, SQLSTATE.duplicateObject],
    ["select pgraft_add_node('127.0.0.1:1', 5)", SQLSTATE.unableToConnect],
    // Nodes on one machine may differ only in their loopback address.
    [`select pgraft_add_node(5, '127.0.0.5', ${other.port})`, SQLSTATE.unableToConnect],
    [`select pgraft_add_node(${other.id}, '127.0.0.5', ${other.port})`, SQLSTATE.duplicateObject],
    ["select pgraft_remove_node(999)", SQLSTATE.noDataFound],
    ["select pgraft_append_log(repeat('x', 2000000))", SQLSTATE.programLimitExceeded],
    ["select pgraft_kv_put('big', repeat('x', 2000000))", SQLSTATE.programLimitExceeded],
    ["select pgraft_kv_put_local('a', 'b')", SQLSTATE.featureNotSupported],
    ["select pgraft_record_applied_index(1)", SQLSTATE.featureNotSupported],
    ["select pgraft_log_append(99, 'x')", SQLSTATE.objectNotInPrerequisiteState],
    ["select pgraft_kv_put(E'\\xff', 'x')", SQLSTATE.characterNotInRepertoire],
  ];
  for (const [sql, code] of errors) await assertFails(leader, sql, code);
}

/** A character that the database's encoding lacks must raise an error instead of arriving corrupted. */
async function convertsEncodings(cluster: PgCluster): Promise<void> {
  const { leader } = await leaderAndOther(cluster);
  const { primary } = await cluster.settled();
  await rowsOf(primary, "create database latin template template0 encoding 'LATIN1' locale 'C'");
  const latin = { database: "latin" };
  await rowsOf(primary, "create extension pgraft", latin);
  await until(async () => "rows" in await trySql(leader, "select pgraft_test()", latin) || null, {
    what: "the database is replicated",
  });

  const utf8 = { ...latin, before: "set client_encoding to 'UTF8'" };
  assertEquals(await sqlValue(leader, "select pgraft_kv_put('Größe', 'über')", utf8), "t");
  assertEquals(await sqlValue(leader, "select pgraft_kv_get('Größe')", utf8), "über");
  assertEquals(await sqlValue(leader, "select pgraft_kv_get('Größe')"), "über");

  await rowsOf(leader, "select pgraft_kv_put('snow', '\u2603')");
  await assertFails(leader, "select pgraft_kv_get('snow')", SQLSTATE.untranslatableCharacter, utf8);
}

/** Both examples of docs/reference/sql.md. */
async function runsExamples(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const docs = await Deno.readTextFile("docs/reference/sql.md");
  for (const name of ["set_value", "update_config"]) {
    const text = new RegExp(`CREATE OR REPLACE FUNCTION ${name}[^]*?plpgsql;`).exec(docs)?.[0];
    assert(text);
    await rowsOf(primary, text);
  }

  const [other] = await cluster.standbys();
  assert(other);
  await cluster.transferLeadership(other.agent);
  using routed = await connectPostgres({ address: { host: "127.0.0.1", port: other.router.readWrite } });
  const { rows } = await routed.query(
    "select pgraft_is_leader(), set_value('color', 'blue'), update_config('size', '4')",
  );
  assertEquals(rows, [["f", "t", "t"]]);

  // set_value() has appended the second to last entry.
  const last = await sqlValue(other, "select (pgraft_get_log()::json ->> 'last_log_index')::int - 1");
  const entry = JSON.parse(await sqlValue(other, `select pgraft_read_log(${last})`) ?? "");
  assertEquals(JSON.parse(entry.data), { op: "set", key: "color", value: "blue" });
}

/** Key-value writes share the Raft log with appended entries, and must not be listed. */
async function listsNewestEntries(cluster: PgCluster): Promise<void> {
  const { other } = await leaderAndOther(cluster);
  const list = async (): Promise<{ index: number; data: string | null }[]> =>
    JSON.parse(await sqlValue(other, "select pgraft_get_log()", { role: "watcher" }) ?? "").entries;

  await rowsOf(other, "select pgraft_append_log(n::text) from generate_series(1, 100) as n");
  await rowsOf(other, "select pgraft_kv_put('secret', 'secret')");
  okValue(await other.agent.client.request("POST", "/v1/log", { data_base64: btoa("secret\xff") }));

  // The newest 100 entries are listed: 2 to 100, and the binary one, whose data is null.
  const entries = await list();
  assertEquals(entries.map(({ data }) => data), [...Array.from({ length: 99 }, (_, index) => `${index + 2}`), null]);
  const [oldest] = entries;
  assertEquals(oldest, JSON.parse(await sqlValue(other, `select pgraft_read_log(${oldest?.index})`) ?? ""));

  // Of three entries of 400 kB, only the last two fit into the result.
  await rowsOf(other, "select pgraft_append_log(repeat(n::text, 400000)) from generate_series(1, 3) as n");
  assertEquals((await list()).map(({ data }) => data?.[0]), ["2", "3"]);
}

async function servesConcurrentCallers(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const CALLERS = 40;
  // PostgreSQL alone takes seconds to let so many in where a process is slow to fork.
  const timeoutMs = 30_000;
  const address = { host: "127.0.0.1", port: primary.port };
  const connections = await Promise.all(Array.from({ length: CALLERS }, () => connectPostgres({ address, timeoutMs })));

  try {
    const answers = await Promise.all(
      connections.map((connection, i) => connection.query(`select pgraft_get_leader(), ${i}`, timeoutMs)),
    );
    const leaders = new Set(answers.map(({ rows }) => rows[0]?.[0]));
    assertEquals(leaders.size, 1);
    assertEquals(answers.length, CALLERS);
  } finally {
    for (const connection of connections) connection[Symbol.dispose]();
  }
}

async function changePause({ nodes }: PgCluster, what: "pause" | "resume"): Promise<void> {
  await until(async () => {
    const answer = await nodes[0]?.agent.client.request("POST", `/v1/${what}`, {});
    return answer?.kind === "ok" || null;
  }, { what });
}

/** Freezes two of the three agents, with failover paused so that the primary stays the same. */
async function reportsNoLeaderWithoutQuorum(cluster: PgCluster): Promise<void> {
  await rowsOf((await cluster.settled()).primary, "select 1");
  await changePause(cluster, "pause");
  const [node, ...frozen] = cluster.nodes;
  assert(node);

  for (const { agent } of frozen) agent.freeze();
  try {
    await until(async () => await sqlValue(node, "select pgraft_get_leader()") === "0" || null, {
      what: "no leader is known",
    });
    assertEquals(await sqlValue(node, "select pgraft_is_leader()"), "f");
    assertEquals(await sqlValue(node, "select has_quorum from pgraft_status()"), "f");
    assertEquals(await sqlValue(node, "select pgraft_get_cluster_health()::json ->> 'overall_status'"), "critical");
    await answersWithoutLeader(node, (row) => DISRUPTIVE_FUNCTIONS.has(row.name) ? null : callOf(row));
  } finally {
    for (const { agent } of frozen) agent.thaw();
  }

  await cluster.settled();
  await changePause(cluster, "resume");
}

async function timesOutOnFrozenAgent(cluster: PgCluster): Promise<void> {
  const [node] = await cluster.standbys();
  assert(node);
  node.agent.freeze();
  try {
    await assertLoginTimesOut(node);
  } finally {
    node.agent.thaw();
  }
}

async function ignoresForeignServers({ settled }: PgCluster): Promise<void> {
  const { primary } = await settled();
  // The stub raises the name under which dblink would look for a foreign server.
  const sql = `create or replace function pgraft._dblink_connect(text, text) returns text language plpgsql
    as $$begin raise 'server name: %', $2::name; end$$; select pgraft_get_leader()`;
  const serverName = async (): Promise<string> => {
    const [name] = /server name: [^"]+/.exec(JSON.stringify(await trySql(primary, sql))) ?? [];
    assert(name);
    return name;
  };

  // The name differs with every call, so nobody can create that server in advance.
  assert(await serverName() !== await serverName());
}

const STEPS: readonly ClusterStep[] = [
  ["the plain SQL script installs the same functions as the extension", installsByPlainSql],
  ["functions, views and settings have the expected signatures", matchesDocumentedSignatures],
  [
    "every function and view works on the primary and on the standbys",
    inKeptSessions(answersEverywhere),
  ],
  [
    "PUBLIC has no access, pgraft_monitor can read, and pgraft_admin can call everything",
    inKeptSessions(checksPrivileges),
  ],
  ["default privileges grant no access to the functions", ignoresDefaultPrivileges],
  ["neither search_path nor SET can redirect a function", resistsAttacks],
  ["no foreign server can be named after the bridge's connection string", ignoresForeignServers],
  [
    "NULL, empty, oversized and invalid arguments give the expected result or SQLSTATE",
    inKeptSessions(handlesEdgeCaseArguments),
  ],
  ["every function returns or fails cleanly for arbitrary arguments", takesAnyValue],
  ["the views match the cluster's state", viewsMatchState],
  ["clients that watch keys are listed", showsWatchers],
  ["keys and values are converted for a LATIN1 database", convertsEncodings],
  ["the documented examples run through the router, on a primary that is not the Raft leader", runsExamples],
  ["pgraft_get_log() lists only the newest appended entries, limited in number and size", listsNewestEntries],
  ["ALTER SYSTEM changes a reloadable pgraft setting, and others are rejected with a reason", takesSettingsOver],
  ["40 concurrent callers all get a result", servesConcurrentCallers],
  ["the functions report no leader when there is no quorum", reportsNoLeaderWithoutQuorum],
  ["a call to a frozen agent times out", timesOutOnFrozenAgent],
  ["a call to an agent that is down, hung or slow has an unambiguous outcome", boundsAnyAgent],
  ["functions change the Raft leader and the primary", changesLeadership],
  ["functions add and remove members", changesMembers],
  ["pgraft_stop() stops the agent", stopsAnAgent],
];

Deno.test("pgraft's SQL interface:", (t) =>
  withSqlCluster({ flags: LONG_TIMEOUT_FLAGS }, (cluster) => runSteps(t, cluster, STEPS)));
