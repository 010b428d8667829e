// Replaces a node's agent with a fake that fails in different ways, to test the errors of the SQL functions.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { assertFails, sqlValue, trySql } from "../../kits/postgres/sql_kit.ts";

/** How the fake agent treats calls. */
type Behavior =
  /** Hangs before completing the login. */
  | "hangs in login"
  /** Refuses every connection. */
  | "rejects login"
  /** Completes the login, but never responds to the call. */
  | "hangs in call"
  /** Completes the login, and ends at once. */
  | "exits after login"
  /** Completes the login, and ends when the call comes. */
  | "exits in call"
  /** Completes the login, and responds after a delay. */
  | "slow";

const UNABLE_TO_CONNECT = "08001";
const CONNECTION_FAILURE = "08006";
const COMPLETION_UNKNOWN = "40003";
const QUERY_CANCELED = "57014";

const SLOW_MS = 300;
const REPETITIONS = 20;
const ENCODER = new TextEncoder();

function message(type: string, body: string): Uint8Array {
  const bytes = ENCODER.encode(`${type}\0\0\0\0${body}`);
  new DataView(bytes.buffer).setUint32(1, bytes.length - 1);
  return bytes;
}

const LOGIN_RESPONSE = [message("R", "\0\0\0\0"), message("S", "client_encoding\0UTF8\0"), message("Z", "I")];
const REFUSAL = message("E", "SFATAL\0C53300\0Mfull\0\0");

/** Encodes a result of one row and one column. The JSON must be shorter than 128 characters. */
function resultMessages(json: string): Uint8Array[] {
  return [
    message("T", "\0\x01answer\0\0\0\0\0\0\0\0\0\0\x19\x7f\x7f\0\0\0\0\0\0"),
    message("D", `\0\x01\0\0\0${String.fromCharCode(json.length)}${json}`),
    message("C", "SELECT 1\0"),
    message("Z", "I"),
  ];
}

async function serve(conn: Deno.Conn, behavior: Behavior): Promise<void> {
  const write = async (messages: readonly Uint8Array[]): Promise<void> => {
    for (const bytes of messages) await conn.write(bytes);
  };
  const bytes = new Uint8Array(65_536);
  await conn.read(bytes);
  if (behavior === "rejects login") return await write([REFUSAL]);
  if (behavior !== "hangs in login") await write(LOGIN_RESPONSE);
  if (behavior === "exits after login") return;
  while (await conn.read(bytes) !== null) {
    if (bytes[0] === "X".charCodeAt(0) || behavior === "exits in call") return;
    if (behavior !== "slow") continue;
    await new Promise((resolve) => setTimeout(resolve, SLOW_MS));
    await write(resultMessages('{"value":"late"}'));
  }
}

/** Runs a function while a fake agent listens on the socket of the node's dead agent. */
async function withFakeAgent(node: PgNode, behavior: Behavior, run: () => Promise<void>): Promise<void> {
  const path = join(node.agent.directory, "run", ".s.PGSQL.7434");
  await Deno.remove(path).catch(() => {});
  const listener = Deno.listen({ transport: "unix", path });
  await Deno.chmod(path, 0o666);
  const conns = new Set<Deno.Conn>();
  const accepting = (async () => {
    for await (const conn of listener) {
      conns.add(conn);
      serve(conn, behavior).catch(() => {}).finally(() => {
        if (conns.delete(conn)) conn.close();
      });
    }
  })().catch(() => {});
  try {
    await run();
  } finally {
    listener.close();
    await accepting;
    for (const conn of conns) conn.close();
    conns.clear();
    await Deno.remove(path).catch(() => {});
  }
}

const LONG = { timeoutMs: 20_000 };
const SHORT_WAIT_MS = 1000;

/** Returns a statement that uses the normal call path with a custom timeout. */
function callWithin(waitMs: number, { changes }: { changes: boolean }): string {
  return `select pgraft._call('pgraft_version', '[]', ${waitMs}, ${changes}) ->> 'value'`;
}

/** Checks that calls fail while the agent does not complete their login. None is sent, so no outcome is in doubt. */
export async function assertLoginTimesOut(node: PgNode): Promise<void> {
  // From PostgreSQL 16 on, dblink ignores connect_timeout, so the SQL guide asks for a statement_timeout.
  const hasConnectTimeout = Number(await sqlValue(node, "show server_version_num")) < 160_000;
  const code = hasConnectTimeout ? UNABLE_TO_CONNECT : QUERY_CANCELED;
  const options = hasConnectTimeout ? {} : { before: "set statement_timeout = '2s'" };
  await Promise.all([
    assertFails(node, "select pgraft_get_leader()", code, options),
    assertFails(node, "select pgraft_append_log('x')", code, options),
  ]);
}

/** Checks that calls to a dead, hung or slow agent end in bounded time, with the right result or SQLSTATE. */
export async function boundsAnyAgent(cluster: PgCluster): Promise<void> {
  const [node] = await cluster.standbys();
  assert(node);

  await node.killAgent();
  assertMatch(
    await assertFails(node, "select pgraft_get_leader()", UNABLE_TO_CONNECT),
    /Could not connect to pgraft on this node/,
  );
  await assertFails(node, "select pgraft_append_log('x')", UNABLE_TO_CONNECT);

  await withFakeAgent(node, "rejects login", async () => {
    await assertFails(node, "select pgraft_append_log('x')", UNABLE_TO_CONNECT);
  });

  await withFakeAgent(node, "hangs in login", () => assertLoginTimesOut(node));

  // Once a call has been sent, a read simply fails, but the outcome of a write is unknown.
  await withFakeAgent(node, "hangs in call", async () => {
    const [text] = await Promise.all([
      assertFails(node, "select pgraft_get_leader()", CONNECTION_FAILURE, LONG),
      assertFails(node, "select pgraft_append_log('x')", COMPLETION_UNKNOWN, LONG),
      assertFails(node, callWithin(SHORT_WAIT_MS, { changes: false }), CONNECTION_FAILURE),
      assertFails(node, callWithin(SHORT_WAIT_MS, { changes: true }), COMPLETION_UNKNOWN),
    ]);
    assertMatch(text ?? "", /did not respond to pgraft_get_leader/);
    const cancelled = await trySql(node, "select pgraft_get_leader()", { before: "set statement_timeout = '300ms'" });
    assertEquals("code" in cancelled ? cancelled.code : "", QUERY_CANCELED);
  });

  for (const behavior of ["exits after login", "exits in call"] as const) {
    await withFakeAgent(node, behavior, async () => {
      const outcomes = new Set<string>();
      // The server may notice the end before it asks for the result, or after.
      for (let time = 0; time < REPETITIONS; time++) {
        for (const call of ["pgraft_kv_get('k')", "pgraft_kv_put('k', 'v')"]) {
          const outcome = await trySql(node, `select ${call}`);
          outcomes.add(`${call}: ${"code" in outcome ? outcome.code : outcome.rows[0]?.[0]}`);
        }
      }
      assertEquals([...outcomes], ["pgraft_kv_get('k'): 08006", "pgraft_kv_put('k', 'v'): 40003"], behavior);
    });
  }

  await withFakeAgent(node, "slow", async () => {
    assertEquals(await sqlValue(node, "select pgraft_version()"), "late");
  });

  // A session stays usable after an error.
  using connection = await node.connect();
  await connection.query("select pgraft_version()").catch(() => {});
  node.restart();
  await until(
    async () => (await connection.query("select pgraft_test()").catch(() => null))?.rows[0]?.[0] === "t" || null,
    { what: "the same session is answered again" },
  );
  await cluster.settled();
}
