// pgraft's SQL functions run inside PostgreSQL, and call the node's pgraft process (the agent) through dblink and a
// Unix socket (the bridge). The bridge does not know the caller's role, so a role that could send it a call of its own
// would bypass every privilege. Each attack here tries to store a key in pgraft's key-value store that way.

import { assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { bridgePort } from "../../../pg/sql/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgNode } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { assertFails, rowsOf, sqlValue, withSqlCluster } from "../../kits/postgres/sql_kit.ts";
import { connectPostgres, TEST_PASSWORD, type WireConnection, WireError } from "../../kits/postgres/wire.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { SQLSTATE } from "./outcomes.ts";

/** `pgraft_kv_put('key', 'forged')`, as the bridge expects it: JSON in hexadecimal. */
const FORGED_CALL = new TextEncoder()
  .encode(JSON.stringify({ operation: "pgraft_kv_put", arguments: ["key", "forged"] }))
  .toHex();
/** The name that pgraft's functions give to their dblink connection. */
const CONNECTION_NAME = "pgraft bridge";
/** Longer than the 5 seconds for which the agent lets pgraft_commit_log() wait. */
const QUERY_TIMEOUT_MS = 15_000;

function bridgeAddressOf(node: PgNode): { host: string; port: number } {
  return { host: join(node.agent.directory, "run"), port: bridgePort(node.port) };
}

/** Returns SQL that sends the forged call over a dblink connection, which is a name or a connection string. */
function sendForgedCall(connection: string): string {
  return `select * from dblink('${connection}', 'CALL ${FORGED_CALL}') as t(answer text)`;
}

async function storedKeys(node: PgNode): Promise<string[]> {
  return JSON.parse(await sqlValue(node, "select pgraft_kv_list_keys()") ?? "");
}

/** Floods a waiting call with cancels until one interrupts its cleanup, which leaves its bridge connection open. */
async function leakBridgeConnection(caller: WireConnection, canceller: WireConnection): Promise<void> {
  const pid = String((await caller.query("select pg_backend_pid()")).rows);
  const sleepingCaller = `select from pg_stat_activity where pid = ${pid} and wait_event = 'PgSleep'`;

  await until(async () => {
    // The call waits for a log entry that does not exist.
    const canceledCall = caller.query("select pgraft_commit_log(1000000)", QUERY_TIMEOUT_MS).catch(() => null);
    await until(async () => (await canceller.query(sleepingCaller)).rows[0] ?? null, { what: "the call waits" });
    // The number is arbitrary. If none of these cancels hits the cleanup, the attempt is repeated.
    await canceller.query(`select count(pg_cancel_backend(${pid})) from generate_series(1, 20000)`);
    await canceledCall;
    // This is NULL unless a connection is still open.
    return (await caller.query("select dblink_get_connections()")).rows[0]?.[0] ?? null;
  }, { what: "a cancel has hit the function while it cleaned up", timeoutMs: 60_000 });
}

/** Reads the canceled call's result and then the end marker, so that dblink can send another query. */
async function drainBridgeConnection(caller: WireConnection): Promise<void> {
  const readResult = `select * from dblink_get_result('${CONNECTION_NAME}', false) as t(answer text)`;
  await caller.query(readResult, QUERY_TIMEOUT_MS);
  await caller.query(readResult, QUERY_TIMEOUT_MS);
}

// Without a superuser's rights, dblink and postgres_fdw drop a connection whose server has asked for no password. They
// log in first, however, so these attacks put the call into the login's `options`.
Deno.test("a role cannot call the bridge", (t) =>
  withSqlCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    const { host, port } = bridgeAddressOf(primary);

    await t.step("through dblink", async () => {
      await rowsOf(primary, "create extension dblink; create role linker");
      const attack = `select dblink_connect('host=${host} port=${port} password=any options=${FORGED_CALL}')`;

      await assertFails(primary, attack, SQLSTATE.passwordRequired, { role: "linker" });

      assertEquals(await storedKeys(primary), []);
    });

    await t.step("through postgres_fdw", async () => {
      await rowsOf(
        primary,
        `create extension postgres_fdw; create role wrapper; create schema wrapper authorization wrapper;
         grant usage on foreign data wrapper postgres_fdw to wrapper`,
      );
      const attack = `create server bridge foreign data wrapper postgres_fdw
          options (host '${host}', port '${port}', options '${FORGED_CALL}');
        create user mapping for wrapper server bridge options (password 'any');
        import foreign schema public from server bridge into wrapper`;

      await assertFails(primary, attack, SQLSTATE.passwordRequired, { role: "wrapper" });

      assertEquals(await storedKeys(primary), []);
    });
  }));

// The steps share one cluster and run in order.
Deno.test("a bridge connection that repeated cancels have left open:", (t) =>
  withSqlCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const step = orderedSteps(t);
    const { primary } = await cluster.settled();
    // pgraft_monitor may call only the functions that change nothing.
    await rowsOf(
      primary,
      `create extension dblink; create role watcher login password '${TEST_PASSWORD}' in role pgraft_monitor`,
    );
    const address = { host: "127.0.0.1", port: primary.port, user: "watcher", password: TEST_PASSWORD };
    using caller = await connectPostgres({ address });
    using canceller = await connectPostgres({ address });
    await leakBridgeConnection(caller, canceller);
    await drainBridgeConnection(caller);

    await step("is closed when it sends a forged call", async () => {
      const attack = sendForgedCall(CONNECTION_NAME);

      const error = await assertRejects(() => caller.query(attack, QUERY_TIMEOUT_MS), WireError);

      assertEquals(error.code, SQLSTATE.connectionFailure, error.message);
    });

    await step("is logged as having logged in for a different call", async () => {
      const reason = /code=sql_client_disconnected .*authenticated for a different function call/;

      await until(() => reason.exec(primary.agent.output()), { what: "the agent logs why it has disconnected" });
    });

    await step("has stored no key", async () => {
      assertEquals(await storedKeys(primary), []);
    });

    // This shows that the attack has not failed merely because it was malformed.
    await step("was refused a call that works on a superuser's own connection", async () => {
      const { host, port } = bridgeAddressOf(primary);

      await rowsOf(primary, sendForgedCall(`host=${host} port=${port} user=pgraft`));

      // This is the key of FORGED_CALL.
      assertEquals(await storedKeys(primary), ["key"]);
    });
  }));
