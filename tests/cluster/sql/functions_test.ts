// Tests pgraft's SQL functions and views (docs/reference/sql.md). They expose Raft: its members, its log, and a
// key-value store that it replicates. The Raft leader need not be the PostgreSQL primary.
//
// All steps share one cluster of three nodes and run in order, as the test below lists them. Each `test…()`
// function holds the steps of one subject, and leaves the cluster healthy. `sqlValue()` returns a query's first value
// as text, so a boolean is "t" or "f".

import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { okValue, RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import { connectPostgres, type PgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import {
  assertFails,
  inKeptSessions,
  leaderAndOther,
  rowsOf,
  sqlValue,
  withSqlCluster,
} from "../../kits/postgres/sql_kit.ts";
import { orderedSteps, type Step } from "../../kits/steps.ts";
import { testEveryNode } from "./everywhere.ts";
import { testFailingAgent, testFrozenAgent } from "./fake_agent.ts";
import { testLeadership, testMembership, testStop, testViews, testWatchers } from "./group.ts";
import { SQLSTATE } from "./outcomes.ts";
import { testDefaultPrivileges, testPrivileges, testRedirection } from "./privileges.ts";
import { testSettings } from "./settings.ts";
import { PROMISED_FUNCTIONS, PROMISED_SETTINGS, PROMISED_VIEWS } from "./signatures.ts";
import { testExtremeArguments, testWithoutQuorum } from "./values.ts";

Deno.test("pgraft's SQL interface:", (t) =>
  withSqlCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const step = orderedSteps(t);

    await testPlainScript(step, cluster);
    await testSignatures(step, cluster);
    // inKeptSessions() saves a login for each of hundreds of statements.
    await inKeptSessions(() => testEveryNode(step, cluster))(cluster);

    // This creates the roles of the later steps.
    await inKeptSessions(() => testPrivileges(step, cluster))(cluster);
    await testDefaultPrivileges(step, cluster);
    await testRedirection(step, cluster);

    await inKeptSessions(() => testKeyArguments(step, cluster))(cluster);
    await inKeptSessions(() => testInvalidArguments(step, cluster))(cluster);
    await testExtremeArguments(step, cluster);

    await testViews(step, cluster);
    await testWatchers(step, cluster);
    await testEncodings(step, cluster);
    await testDocumentedExamples(step, cluster);
    await testLogListing(step, cluster);
    await testSettings(step, cluster);
    await testConcurrentCallers(step, cluster);

    // The remaining steps disturb the cluster.
    await testWithoutQuorum(step, cluster);
    await testFrozenAgent(step, cluster);
    await testFailingAgent(step, cluster);
    await testLeadership(step, cluster);
    await testMembership(step, cluster);
    await testStop(step, cluster);
  }));

/** Returns the script that installs the functions where the extension's files are not available. */
async function printPlainScript(): Promise<string> {
  const args = [...RUN_PGRAFT, "ctl", "sql", "functions", "sql"];
  const { stdout } = await new Deno.Command(Deno.execPath(), { args }).output();
  return new TextDecoder().decode(stdout);
}

/** The default database has the extension, and the database `plain` gets the script. */
async function testPlainScript(step: Step, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await rowsOf(primary, "create database plain");
  const inPlain = { database: "plain" };

  await step("the plain SQL script can be run twice", async () => {
    const script = await printPlainScript();

    await rowsOf(primary, script, inPlain);
    await rowsOf(primary, script, inPlain);
  });

  await step("the plain SQL script installs the same functions as the extension", async () => {
    const listFunctions = `select oid::regprocedure::text as signature from pg_proc
      where pronamespace = 'pgraft'::regnamespace or (pronamespace = 'public'::regnamespace and proname like '%pgraft%')
      order by signature`;

    assertEquals(await rowsOf(primary, listFunctions, inPlain), await rowsOf(primary, listFunctions));
  });

  await step("a function of the plain SQL script returns the same as the extension's", async () => {
    const getLeader = "select pgraft_get_leader()";

    assertEquals(await sqlValue(primary, getLeader, inPlain), await sqlValue(primary, getLeader));
  });
}

async function testSignatures(step: Step, cluster: PgCluster): Promise<void> {
  const node = cluster.node(1);

  // The PROMISED_… lists of signatures.ts are the interface on which users' SQL may rely.
  for (const schema of ["pgraft", "public"]) {
    await step(`the schema ${schema} has every promised function`, async () => {
      const installed = await rowsOf(
        node,
        `select proname, pg_get_function_arguments(oid), pg_get_function_result(oid) from pg_proc
         where pronamespace = '${schema}'::regnamespace`,
      );

      const signatures = new Set(installed.map((row) => row.join(" | ")));
      const missing = PROMISED_FUNCTIONS.filter((promised) => !signatures.has(promised.join(" | ")));
      assertEquals(missing, []);
    });
  }

  await step("every promised view has its columns in order", async () => {
    for (const [view, promisedColumns] of PROMISED_VIEWS) {
      const columns = await sqlValue(
        node,
        `select string_agg(attname, ',' order by attnum) from pg_attribute
         where attrelid = '${view}'::regclass and attnum > 0`,
      );

      assertEquals(columns, promisedColumns, view);
    }
  });

  await step("SHOW agrees with pgraft.settings on every promised setting", async () => {
    for (const name of PROMISED_SETTINGS) {
      const shown = await sqlValue(node, `show pgraft.${name}`);
      const listed = await sqlValue(node, `select setting from pgraft.settings where name = 'pgraft.${name}'`);

      assertEquals(shown, listed, name);
    }
  });
}

async function testKeyArguments(step: Step, cluster: PgCluster): Promise<void> {
  const { leader } = await leaderAndOther(cluster);
  const select = (call: string): Promise<string | null> => sqlValue(leader, `select ${call}`);

  await step("pgraft_kv_put() returns false for a NULL or empty key, and for a NULL value", async () => {
    assertEquals(await select("pgraft_kv_put(null, 'x')"), "f");
    assertEquals(await select("pgraft_kv_put('', 'x')"), "f");
    assertEquals(await select("pgraft_kv_put('x', null)"), "f");
  });

  await step("a NULL, empty or unknown key counts as absent", async () => {
    assertEquals(await select("pgraft_kv_get(null)"), null);
    assertEquals(await select("pgraft_kv_get('')"), null);
    assertEquals(await select("pgraft_kv_get('never')"), null);
    assertEquals(await select("pgraft_kv_exists(null)"), "f");
    assertEquals(await select("pgraft_kv_delete('never')"), "f");
  });

  await step("quotes, backslashes and non-ASCII characters are stored unchanged", async () => {
    const key = String.raw`'Grüße'' \ "'`;

    assertEquals(await select(`pgraft_kv_put(${key}, 'ü☃😀''')`), "t");

    assertEquals(await select(`pgraft_kv_get(${key})`), "ü☃😀'");
  });

  await step("an empty value is stored as empty, not as NULL", async () => {
    assertEquals(await select("pgraft_kv_put('e', '')"), "t");

    assertEquals(await select("pgraft_kv_get('e')"), "");
  });
}

/** The members have the IDs 1 to 3, so 5 is free. Nothing listens on port 1, or on 127.0.0.5. */
async function testInvalidArguments(step: Step, cluster: PgCluster): Promise<void> {
  const { leader, other: member } = await leaderAndOther(cluster);
  const assertCallsFail = async (sqlState: string, calls: readonly string[]): Promise<void> => {
    for (const call of calls) await assertFails(leader, `select ${call}`, sqlState);
  };

  await step("adding a member again with its own address succeeds", async () => {
    assertEquals(await sqlValue(leader, `select pgraft_add_node('${member.agent.raft}', ${member.id})`), "t");
    assertEquals(await sqlValue(leader, `select pgraft_add_node(${member.id}, 'localhost', ${member.port})`), "t");
  });

  await step("a required argument must not be NULL", () =>
    assertCallsFail(SQLSTATE.nullValueNotAllowed, [
      "pgraft_append_log(null)",
      "pgraft_read_log(null)",
      "pgraft_set_debug(null)",
    ]));

  await step("a log index must be positive", async () => {
    await assertCallsFail(SQLSTATE.invalidParameterValue, ["pgraft_read_log(0)", "pgraft_read_log(-1)"]);
  });

  // The signatures are pgraft_init(id, host, port), pgraft_add_node(id, host, port) and pgraft_add_node(address, id).
  await step("a node's ID, host and port must be well-formed", () =>
    assertCallsFail(SQLSTATE.invalidParameterValue, [
      "pgraft_init(0, 'h', 1)",
      "pgraft_init(1, '', 1)",
      "pgraft_init(1, 'h', 70000)",
      "pgraft_add_node(5, 'h', 0)",
      "pgraft_add_node('nonsense', 5)",
    ]));

  await step("a new node cannot take a member's ID or address", () =>
    assertCallsFail(SQLSTATE.duplicateObject, [
      "pgraft_add_node('127.0.0.1:1', 1)",
      `pgraft_add_node('${member.agent.raft}', ${leader.id})`,
      `pgraft_add_node('${member.agent.raft}', 5)`,
    ]));

  await step("a new node must be reachable", async () => {
    await assertCallsFail(SQLSTATE.unableToConnect, ["pgraft_add_node('127.0.0.1:1', 5)"]);
  });

  await step("a member's port on another loopback address is not the member's address", async () => {
    await assertCallsFail(SQLSTATE.unableToConnect, [`pgraft_add_node(5, '127.0.0.5', ${member.port})`]);
    await assertCallsFail(SQLSTATE.duplicateObject, [`pgraft_add_node(${member.id}, '127.0.0.5', ${member.port})`]);
  });

  await step("an unknown log entry or node is not found", async () => {
    await assertCallsFail(SQLSTATE.noDataFound, ["pgraft_read_log(2000000000)", "pgraft_remove_node(999)"]);
  });

  await step("a value of 2 MB is too large", () =>
    assertCallsFail(SQLSTATE.programLimitExceeded, [
      "pgraft_append_log(repeat('x', 2000000))",
      "pgraft_kv_put('big', repeat('x', 2000000))",
    ]));

  await step("the functions that would bypass Raft are not supported", async () => {
    await assertCallsFail(SQLSTATE.featureNotSupported, [
      "pgraft_kv_put_local('a', 'b')",
      "pgraft_record_applied_index(1)",
    ]);
  });

  await step("an entry cannot be appended in a term other than the current one", async () => {
    // The first argument is the Raft term. This cluster has had far fewer than 99 elections.
    await assertCallsFail(SQLSTATE.objectNotInPrerequisiteState, ["pgraft_log_append(99, 'x')"]);
  });

  await step("a key must be valid UTF-8", async () => {
    await assertCallsFail(SQLSTATE.characterNotInRepertoire, ["pgraft_kv_put(E'\\xff', 'x')"]);
  });
}

/** The default database is in UTF-8. */
async function testEncodings(step: Step, cluster: PgCluster): Promise<void> {
  const { leader } = await leaderAndOther(cluster);
  const { primary } = await cluster.settled();
  await rowsOf(primary, "create database latin template template0 encoding 'LATIN1' locale 'C'");
  await rowsOf(primary, "create extension pgraft", { database: "latin" });
  const inLatin1 = { database: "latin", before: "set client_encoding to 'UTF8'" };
  await until(() => rowsOf(leader, "select pgraft_test()", inLatin1), { what: "the database is replicated" });

  await step("a key from a LATIN1 database reads the same in both encodings", async () => {
    assertEquals(await sqlValue(leader, "select pgraft_kv_put('Größe', 'über')", inLatin1), "t");

    assertEquals(await sqlValue(leader, "select pgraft_kv_get('Größe')", inLatin1), "über");
    assertEquals(await sqlValue(leader, "select pgraft_kv_get('Größe')"), "über");
  });

  await step("a character that LATIN1 lacks raises an error instead of arriving corrupted", async () => {
    await rowsOf(leader, "select pgraft_kv_put('snow', '☃')");

    await assertFails(leader, "select pgraft_kv_get('snow')", SQLSTATE.untranslatableCharacter, inLatin1);
  });
}

/** Returns the statement in the reference that creates an example function. */
async function documentedFunction(name: string): Promise<string> {
  const reference = await Deno.readTextFile("docs/reference/sql.md");
  return present(new RegExp(`CREATE OR REPLACE FUNCTION ${name}[^]*?plpgsql;`).exec(reference)?.[0], name);
}

/** Leaves a standby as the Raft leader. */
async function testDocumentedExamples(step: Step, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await rowsOf(primary, await documentedFunction("set_value"));
  await rowsOf(primary, await documentedFunction("update_config"));
  const standby = present((await cluster.standbys())[0], "a standby");
  await cluster.transferLeadership(standby.agent);

  await step("the documented examples run on a primary that is not the Raft leader", async () => {
    // Every node's router forwards this port to the primary.
    using session = await connectPostgres({ address: { host: "127.0.0.1", port: standby.router.readWrite } });

    assertEquals((await session.query("select pgraft_is_leader()")).rows, [["f"]]);
    assertEquals((await session.query("select set_value('color', 'blue')")).rows, [["t"]]);
    assertEquals((await session.query("select update_config('size', '4')")).rows, [["t"]]);
  });

  await step("the example set_value() has appended its change to the log", async () => {
    // The last entry is that of update_config().
    const index = await sqlValue(standby, "select (pgraft_get_log()::json ->> 'last_log_index')::int - 1");

    const entry = JSON.parse(await sqlValue(standby, `select pgraft_read_log(${index})`) ?? "");

    assertEquals(JSON.parse(entry.data), { op: "set", key: "color", value: "blue" });
  });
}

async function testLogListing(step: Step, cluster: PgCluster): Promise<void> {
  const { other: follower } = await leaderAndOther(cluster);
  // The role watcher has only read access, and must not see the values of keys.
  const listEntries = async (): Promise<{ index: number; data: string | null }[]> =>
    JSON.parse(await sqlValue(follower, "select pgraft_get_log()", { role: "watcher" }) ?? "").entries;

  await step("pgraft_get_log() lists the newest 100 appended entries, without writes of keys", async () => {
    await rowsOf(follower, "select pgraft_append_log(n::text) from generate_series(1, 100) as n");
    await rowsOf(follower, "select pgraft_kv_put('secret', 'secret')");
    okValue(await follower.agent.client.request("POST", "/v1/log", { data_base64: btoa("secret\xff") }));

    const entries = await listEntries();

    // The binary entry has displaced "1". Its data is not text, and is listed as null.
    const from2To100 = Array.from({ length: 99 }, (_, offset) => String(2 + offset));
    assertEquals(entries.map(({ data }) => data), [...from2To100, null]);
  });

  await step("pgraft_get_log() shows an entry as pgraft_read_log() does", async () => {
    const [listed] = await listEntries();

    const read = JSON.parse(await sqlValue(follower, `select pgraft_read_log(${listed?.index})`) ?? "");

    assertEquals(listed, read);
  });

  // The result has at most 1 MB of data.
  await step("pgraft_get_log() fits only the newest two of three 400 kB entries into its result", async () => {
    await rowsOf(follower, "select pgraft_append_log(repeat(n::text, 400000)) from generate_series(1, 3) as n");

    const entries = await listEntries();

    const firstCharacters = entries.map(({ data }) => data?.[0]);
    assertEquals(firstCharacters, ["2", "3"]);
  });
}

async function testConcurrentCallers(step: Step, cluster: PgCluster): Promise<void> {
  const CALLERS = 40;
  // PostgreSQL alone takes seconds to let so many in where a process is slow to fork.
  const timeoutMs = 30_000;
  const { primary } = await cluster.settled();
  const address = { host: "127.0.0.1", port: primary.port };
  using cleanup = new DisposableStack();
  const sessions = await Promise.all(
    Array.from({ length: CALLERS }, async () => cleanup.use(await connectPostgres({ address, timeoutMs }))),
  );
  /** Runs a query in every session at once, and returns the first value of each. */
  const queryAll = (sqlOf: (caller: number) => string): Promise<unknown[]> =>
    Promise.all(sessions.map(async (session, caller) => (await session.query(sqlOf(caller), timeoutMs)).rows[0]?.[0]));

  await step(`${CALLERS} concurrent callers are all told the Raft leader`, async () => {
    const { leader } = await leaderAndOther(cluster);

    const answers = await queryAll(() => "select pgraft_get_leader()");

    assertEquals(answers, sessions.map(() => String(leader.id)));
  });

  await step(`${CALLERS} concurrent callers each get the answer to their own call`, async () => {
    await rowsOf(primary, `select pgraft_kv_put('key ' || n, 'value ' || n) from generate_series(0, ${CALLERS - 1}) n`);

    const answers = await queryAll((caller) => `select pgraft_kv_get('key ${caller}')`);

    assertEquals(answers, sessions.map((_, caller) => `value ${caller}`));
  });
}
