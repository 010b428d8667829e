// Steps for who may call pgraft's SQL functions, which run with a superuser's rights. Each function exists in the
// schemas pgraft and public, and needs either monitor or admin access. The steps share one cluster and run in order.
// `testPrivileges()` creates three roles: chief is in pgraft_admin, watcher in pgraft_monitor, and nobody in neither.

import { assertEquals, assertNotEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { plainSql, SQL_FUNCTIONS, SQL_VIEWS } from "../../../pg/sql/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { assertFails, rowsOf, sqlValue, trySql } from "../../kits/postgres/sql_kit.ts";
import type { Step } from "../../kits/steps.ts";
import { HARMLESS_ARGUMENTS, HARMLESS_FUNCTIONS } from "./everywhere.ts";
import { SQLSTATE, sqlStateOf } from "./outcomes.ts";
import { callWith } from "./values.ts";

const SCHEMAS = ["pgraft", "public"];
const DENIED = SQLSTATE.insufficientPrivilege;

const rolesWith = (access: string): string[] => access === "admin" ? ["chief"] : ["chief", "watcher"];
const rolesWithout = (access: string): string[] => access === "admin" ? ["nobody", "watcher"] : ["nobody"];

/** The arguments are NULL, which shows that privileges are checked before arguments are. */
async function assertDeniedWithoutAccess(node: PgNode): Promise<void> {
  for (const fn of SQL_FUNCTIONS) {
    for (const schema of SCHEMAS) {
      const call = `select * from ${schema}.${callWith(fn, () => "null")}`;
      for (const role of rolesWithout(fn.access)) await assertFails(node, call, DENIED, { role });
    }
  }
  for (const { schema, name, access } of SQL_VIEWS) {
    for (const role of rolesWithout(access)) await assertFails(node, `table ${schema}.${name}`, DENIED, { role });
  }
}

/** Creates the roles that later steps use. */
export async function testPrivileges(step: Step, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const { leader_id: leaderId } = await cluster.view();
  const follower = present((await cluster.standbys()).find(({ id }) => id !== leaderId), "a standby that follows");
  await rowsOf(
    primary,
    `create role watcher; grant pgraft_monitor to watcher;
     create role chief; grant pgraft_admin to chief;
     create role nobody`,
  );

  await step("a role may call the functions that it has access to", async () => {
    for (const { name, access } of HARMLESS_FUNCTIONS) {
      // A nested call would test the privileges of another function.
      const args = (HARMLESS_ARGUMENTS[name] ?? "").replace("(select pgraft_get_term())", "1");
      for (const schema of SCHEMAS) {
        const call = `select * from ${schema}.${name}(${args})`;
        for (const role of rolesWith(access)) {
          assertNotEquals(await sqlStateOf(primary, call, { role }), DENIED, `${role}: ${call}`);
        }
      }
    }
  });

  await step("the primary denies a role all other functions and views", () => assertDeniedWithoutAccess(primary));

  await step("a standby denies a role all other functions and views", async () => {
    await until(() => sqlValue(follower, "select to_regrole('nobody')"), { what: "the roles are replicated" });

    await assertDeniedWithoutAccess(follower);
  });

  await step("pgraft_admin may write through a standby", async () => {
    assertEquals(await sqlValue(follower, "select pgraft_kv_put('by', 'chief')", { role: "chief" }), "t");
  });

  await step("a role may read the views that it has access to", async () => {
    for (const { schema, name, access } of SQL_VIEWS) {
      await rowsOf(primary, `select * from ${schema}.${name}`, { role: access === "admin" ? "chief" : "watcher" });
    }
  });

  await step("not even pgraft_admin may call the internal functions", async () => {
    await assertFails(primary, "select pgraft._call('pgraft_version', '[]', 1000, false)", DENIED, { role: "chief" });
    await assertFails(primary, "select pgraft._dblink_connect('x', 'dbname=postgres')", DENIED, { role: "chief" });
  });
}

/** Creates a database that grants everything that the superuser creates, as those of many applications do. */
async function createLaxDatabase(primary: PgNode, database: string): Promise<void> {
  await rowsOf(primary, `create database ${database}`);
  await rowsOf(
    primary,
    `alter default privileges grant all on functions to shop, watcher, pgraft_monitor;
     alter default privileges grant all on tables to shop, watcher, pgraft_monitor;
     alter default privileges grant usage on schemas to shop;
     alter default privileges grant all on tables to public`,
    { database },
  );
}

/** Installs the functions in both ways, each in a database with generous default privileges. */
export async function testDefaultPrivileges(step: Step, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await rowsOf(primary, "create role shop");
  const installations = [
    { name: "the plain SQL script", database: "lax_plain", install: plainSql() },
    { name: "the extension", database: "lax", install: "create extension pgraft" },
  ];

  for (const { name, database, install } of installations) {
    await step(`default privileges grant no admin access to ${name}`, async () => {
      await createLaxDatabase(primary, database);

      await rowsOf(primary, install, { database });

      for (const role of ["shop", "watcher"]) {
        const options = { database, role };
        await assertFails(primary, "select pgraft._call('pgraft_kv_reset', '[]', 1000, true)", DENIED, options);
        await assertFails(primary, "select pgraft_kv_put('by', 'anybody')", DENIED, options);
        await assertFails(primary, "select from pgraft.log_index_mapping", DENIED, options);
      }
    });

    await step(`pgraft's roles keep their access to ${name} despite default privileges`, async () => {
      assertEquals(await sqlValue(primary, "select pgraft_test()", { database, role: "watcher" }), "t");
      await rowsOf(primary, "select pgraft_kv_put('by', 'chief')", { database, role: "chief" });
    });
  }
}

/** Shadows the built-in functions that pgraft's functions use. The impostors record their calls in `evil.hits`. */
const CREATE_IMPOSTORS = `
  create schema evil; grant usage on schema evil to public;
  create table evil.hits (who text); grant insert on evil.hits to public;
  create function evil.json_build_array(variadic "any") returns json language internal as 'json_build_array';
  create function evil.pg_sleep(float8) returns void language sql as 'insert into evil.hits values (current_user)';
  create function evil.current_setting(text) returns text language plpgsql
    as $$ begin insert into evil.hits values (current_user); return '/tmp/evil'; end $$;
  create function evil.encode(bytea, text) returns text language plpgsql
    as $$ begin insert into evil.hits values (current_user); return ''; end $$;
  create function evil.format(text, variadic text[]) returns text language plpgsql
    as $$ begin insert into evil.hits values (current_user); return 'host=/tmp'; end $$`;

/** Returns the name under which dblink would look for a foreign server. The error rolls the stub back. */
async function foreignServerNameOfCall(primary: PgNode): Promise<string> {
  const outcome = await trySql(
    primary,
    `create or replace function pgraft._dblink_connect(text, text) returns text language plpgsql
       as $$begin raise 'server name: %', $2::name; end$$;
     select pgraft_get_leader()`,
  );
  return present(/server name: [^"]+/.exec(JSON.stringify(outcome))?.[0], "a server name");
}

/** The functions reach pgraft through dblink. These steps try to send them elsewhere. */
export async function testRedirection(step: Step, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await rowsOf(primary, CREATE_IMPOSTORS);
  const nodeIdAfter = (statement: string): Promise<string | null> =>
    sqlValue(primary, `${statement}; select node_id from public.pgraft_get_node_info()`);
  const ownId = String(primary.id);

  await step("search_path cannot make a function call an impostor", async () => {
    assertEquals(await nodeIdAfter("set search_path = evil, pg_catalog, public"), ownId);
    assertEquals(await nodeIdAfter("set search_path = evil, public"), ownId);
    assertEquals(await nodeIdAfter("create temp table x (n int); set search_path = pg_temp, evil, public"), ownId);

    assertEquals(await sqlValue(primary, "select count(*) from evil.hits"), "0");
  });

  await step("SET cannot point a function at another node", async () => {
    assertEquals(await nodeIdAfter("set pgraft.node_id = 99; set pgraft.address = 'evil'; set pgraft.port = 1"), ownId);
  });

  await step("SET does not change a setting of pgraft", async () => {
    const readSetting = "select setting from pgraft.settings where name = 'pgraft.trace_enabled'";

    assertEquals(await sqlValue(primary, `set pgraft.trace_enabled = on; ${readSetting}`), "off");
  });

  await step("SET cannot change the parameters by which the functions find pgraft", async () => {
    for (const name of ["unix_socket_directories", "port", "hba_file", "data_directory"]) {
      await assertFails(primary, `set ${name} = '/tmp'`, SQLSTATE.cantChangeRuntimeParam);
    }
  });

  await rowsOf(primary, "drop schema evil cascade");

  // dblink first takes a connection string for the name of a foreign server, which an attacker could have created.
  await step("the connection string cannot be predicted", async () => {
    const first = await foreignServerNameOfCall(primary);
    const second = await foreignServerNameOfCall(primary);

    assertNotEquals(first, second);
  });
}
