import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { bridgePort } from "../../../pg/sql/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { assertFails, rowsOf, sqlValue, withSqlCluster } from "../../kits/postgres/sql_kit.ts";

const PASSWORD_REQUIRED = "2F003";

Deno.test("a role that has PostgreSQL connect to the bridge makes no call", () =>
  withSqlCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    await rowsOf(
      primary,
      `create extension dblink; create extension postgres_fdw; create role linker; create role wrapper;
       create schema wrapper authorization wrapper; grant usage on foreign data wrapper postgres_fdw to wrapper`,
    );
    const [host, port] = [join(primary.agent.directory, "run"), bridgePort(primary.port)];
    const callFor = (role: string): string =>
      new TextEncoder().encode(JSON.stringify({
        operation: "pgraft_execute",
        arguments: [`alter role ${role} superuser`, "custom", "postgres", "postgres"],
      })).toHex();
    const attacks = {
      linker: `select dblink_connect('host=${host} port=${port} password=any options=${callFor("linker")}')`,
      wrapper: `create server bridge foreign data wrapper postgres_fdw
          options (host '${host}', port '${port}', options '${callFor("wrapper")}');
        create user mapping for wrapper server bridge options (password 'any');
        import foreign schema public from server bridge into wrapper`,
    };
    for (const [role, sql] of Object.entries(attacks)) await assertFails(primary, sql, PASSWORD_REQUIRED, { role });
    // Operations run in order.
    await rowsOf(primary, "select pgraft_execute('select 1')");
    assertEquals(await sqlValue(primary, "select string_agg(rolname, ',') from pg_roles where rolsuper"), "postgres");
  }));
