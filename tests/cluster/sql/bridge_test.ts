// pgraft's SQL functions reach the agent through the bridge, a Unix socket that they connect to with dblink. These
// tests attack it with roles that can also make PostgreSQL open connections.

import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { bridgePort } from "../../../pg/sql/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { assertFails, rowsOf, sqlValue, withSqlCluster } from "../../kits/postgres/sql_kit.ts";
import { connectPostgres, TEST_PASSWORD } from "../../kits/postgres/wire.ts";

const PASSWORD_REQUIRED = "2F003";

/** Encodes a forged bridge request that stores a key, which the role has no permission to do. */
function callFor(role: string): string {
  return new TextEncoder().encode(JSON.stringify({
    operation: "pgraft_kv_put",
    arguments: [role, "forged"],
  })).toHex();
}

Deno.test("a role cannot call the bridge through dblink or postgres_fdw", () =>
  withSqlCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    await rowsOf(
      primary,
      `create extension dblink; create extension postgres_fdw; create role linker; create role wrapper;
       create schema wrapper authorization wrapper; grant usage on foreign data wrapper postgres_fdw to wrapper`,
    );

    const [host, port] = [join(primary.agent.directory, "run"), bridgePort(primary.port)];
    const attacks = {
      linker: `select dblink_connect('host=${host} port=${port} password=any options=${callFor("linker")}')`,
      wrapper: `create server bridge foreign data wrapper postgres_fdw
          options (host '${host}', port '${port}', options '${callFor("wrapper")}');
        create user mapping for wrapper server bridge options (password 'any');
        import foreign schema public from server bridge into wrapper`,
    };

    for (const [role, sql] of Object.entries(attacks)) await assertFails(primary, sql, PASSWORD_REQUIRED, { role });
    assertEquals(await sqlValue(primary, "select pgraft_kv_list_keys()"), "[]");
  }));

Deno.test("a bridge connection that repeated cancels have left open accepts no further call", () =>
  withSqlCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    await rowsOf(
      primary,
      `create extension dblink; create role watcher login password '${TEST_PASSWORD}' in role pgraft_monitor`,
    );
    const address = { host: "127.0.0.1", port: primary.port, user: "watcher", password: TEST_PASSWORD };
    using caller = await connectPostgres({ address });
    using canceller = await connectPostgres({ address });
    const pid = String((await caller.query("select pg_backend_pid()")).rows);

    // Flood a waiting call with cancels until one interrupts its cleanup, which leaks the dblink connection.
    await until(async () => {
      const waiting = caller.query("select pgraft_commit_log(1000000)", 15_000).catch(() => null);
      const sleeps = `select from pg_stat_activity where pid = ${pid} and wait_event = 'PgSleep'`;
      await until(async () => (await canceller.query(sleeps)).rows.length > 0 || null, { what: "the call waits" });
      await canceller.query(`select count(pg_cancel_backend(${pid})) from generate_series(1, 20000)`);
      await waiting;
      return (await caller.query("select dblink_get_connections()")).rows[0]?.[0] ?? null;
    }, { what: "a cancel has hit the function while it cleaned up", timeoutMs: 60_000 });

    // The first result is that of the canceled call, and the second marks its end.
    const drain = "select * from dblink_get_result('pgraft bridge', false) as t(answer text)";
    for (const sql of [drain, drain]) await caller.query(sql, 15_000);
    const attack = `select * from dblink('pgraft bridge', 'CALL ${callFor("watcher")}') as t(answer text)`;
    await caller.query(attack, 15_000).catch(() => null);

    assertEquals(await sqlValue(primary, "select pgraft_kv_list_keys()"), "[]");
  }));
