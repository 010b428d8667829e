// pgraft's SQL functions call the node's pgraft process (the agent) over a Unix socket, in PostgreSQL's wire protocol.
// These steps freeze or kill a standby's agent, or put a fake in its place, and check the errors of the functions. They
// share one cluster and run in order.

import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { bridgePort } from "../../../pg/sql/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { assertFails, sqlValue } from "../../kits/postgres/sql_kit.ts";
import type { Step } from "../../kits/steps.ts";
import { SQLSTATE } from "./outcomes.ts";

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

const READ = "select pgraft_get_leader()";
const WRITE = "select pgraft_append_log('x')";

const SLOW_MS = 300;
/** Longer than a function waits for the agent. */
const LONG_CALL = { timeoutMs: 20_000 };
/** PostgreSQL may notice an exit before or after it asks for the result. So many calls hit both cases. */
const REPETITIONS = 20;

/** A protocol message: one byte for the type, four for the length, and the body. */
function message(type: string, body: string): Uint8Array {
  const bytes = new TextEncoder().encode(`${type}\0\0\0\0${body}`);
  new DataView(bytes.buffer).setUint32(1, bytes.length - 1);
  return bytes;
}

const AUTHENTICATION_OK = message("R", "\0\0\0\0");
const READY_FOR_QUERY = message("Z", "I");
const LOGIN_RESPONSE = [AUTHENTICATION_OK, message("S", "client_encoding\0UTF8\0"), READY_FOR_QUERY];
const TOO_MANY_CONNECTIONS = message("E", "SFATAL\0C53300\0Mfull\0\0");
/** The type of the message with which a client disconnects. */
const TERMINATE = "X".charCodeAt(0);

/** Encodes a result of one row and one text column. The JSON must be shorter than 128 characters. */
function resultMessages(json: string): Uint8Array[] {
  const rowDescription = message("T", "\0\x01answer\0\0\0\0\0\0\0\0\0\0\x19\x7f\x7f\0\0\0\0\0\0");
  const dataRow = message("D", `\0\x01\0\0\0${String.fromCharCode(json.length)}${json}`);
  const commandComplete = message("C", "SELECT 1\0");
  return [rowDescription, dataRow, commandComplete, READY_FOR_QUERY];
}

async function serve(conn: Deno.Conn, behavior: Behavior): Promise<void> {
  const write = async (messages: readonly Uint8Array[]): Promise<void> => {
    for (const bytes of messages) await conn.write(bytes);
  };
  const received = new Uint8Array(65_536);

  await conn.read(received);
  if (behavior === "rejects login") return await write([TOO_MANY_CONNECTIONS]);
  if (behavior !== "hangs in login") await write(LOGIN_RESPONSE);
  if (behavior === "exits after login") return;

  while (await conn.read(received) !== null) {
    if (received[0] === TERMINATE || behavior === "exits in call") return;
    if (behavior !== "slow") continue;
    await new Promise((resolve) => setTimeout(resolve, SLOW_MS));
    await write(resultMessages('{"value":"late"}'));
  }
}

/** Runs a function while a fake agent listens on the socket of the node's dead agent. */
async function withFakeAgent(node: PgNode, behavior: Behavior, run: () => Promise<void>): Promise<void> {
  const path = join(node.agent.directory, "run", `.s.PGSQL.${bridgePort(node.port)}`);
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

/** Calls the function behind all others, which takes a timeout, and whether the call may change anything. */
function callWithShortTimeout({ isWrite }: { isWrite: boolean }): string {
  const timeoutMs = 1000;
  return `select pgraft._call('pgraft_version', '[]', ${timeoutMs}, ${isWrite}) ->> 'value'`;
}

/** No call has been sent before the login completes, so not even the outcome of a write is in doubt. */
async function assertLoginTimesOut(node: PgNode): Promise<void> {
  // From PostgreSQL 16 on, dblink ignores connect_timeout, so the SQL guide asks for a statement_timeout.
  const hasConnectTimeout = Number(await sqlValue(node, "show server_version_num")) < 160_000;
  const sqlState = hasConnectTimeout ? SQLSTATE.unableToConnect : SQLSTATE.queryCanceled;
  const options = hasConnectTimeout ? {} : { before: "set statement_timeout = '2s'" };

  await Promise.all([assertFails(node, READ, sqlState, options), assertFails(node, WRITE, sqlState, options)]);
}

/** Freezes a standby's agent, and thaws it again. */
export async function testFrozenAgent(step: Step, cluster: PgCluster): Promise<void> {
  await step("a call to a frozen agent times out", async () => {
    const standby = present((await cluster.standbys())[0], "a standby");
    using cleanup = new DisposableStack();
    standby.agent.freeze();
    cleanup.defer(() => standby.agent.thaw());

    await assertLoginTimesOut(standby);
  });
}

/** Kills a standby's agent. The last step restarts it. */
export async function testFailingAgent(step: Step, cluster: PgCluster): Promise<void> {
  const node = present((await cluster.standbys())[0], "a standby");
  await node.killAgent();

  await step("a call cannot connect if the agent is down", async () => {
    const readError = await assertFails(node, READ, SQLSTATE.unableToConnect);
    await assertFails(node, WRITE, SQLSTATE.unableToConnect);

    assertMatch(readError, /Could not connect to pgraft on this node/);
  });

  await step("a call cannot connect if the agent rejects the login", async () => {
    await withFakeAgent(node, "rejects login", async () => {
      await assertFails(node, WRITE, SQLSTATE.unableToConnect);
    });
  });

  await step("a call times out if the agent hangs in the login", async () => {
    await withFakeAgent(node, "hangs in login", () => assertLoginTimesOut(node));
  });

  await step("a read fails, but a write is in doubt, if the agent hangs in the call", async () => {
    await withFakeAgent(node, "hangs in call", async () => {
      const [readError] = await Promise.all([
        assertFails(node, READ, SQLSTATE.connectionFailure, LONG_CALL),
        assertFails(node, WRITE, SQLSTATE.statementCompletionUnknown, LONG_CALL),
        assertFails(node, callWithShortTimeout({ isWrite: false }), SQLSTATE.connectionFailure),
        assertFails(node, callWithShortTimeout({ isWrite: true }), SQLSTATE.statementCompletionUnknown),
      ]);

      assertMatch(readError, /did not respond to pgraft_get_leader/);
    });
  });

  await step("statement_timeout cancels a call that hangs", () =>
    withFakeAgent(node, "hangs in call", async () => {
      await assertFails(node, READ, SQLSTATE.queryCanceled, { before: "set statement_timeout = '300ms'" });
    }));

  for (const behavior of ["exits after login", "exits in call"] as const) {
    await step(`a read fails, but a write is in doubt, if the agent ${behavior}`, async () => {
      await withFakeAgent(node, behavior, async () => {
        for (let repetition = 0; repetition < REPETITIONS; repetition++) {
          await assertFails(node, "select pgraft_kv_get('k')", SQLSTATE.connectionFailure);
          await assertFails(node, "select pgraft_kv_put('k', 'v')", SQLSTATE.statementCompletionUnknown);
        }
      });
    });
  }

  await step("a call waits for a slow agent", () =>
    withFakeAgent(node, "slow", async () => {
      assertEquals(await sqlValue(node, "select pgraft_version()"), "late");
    }));

  await step("a session whose call has failed works again once the agent is back", async () => {
    using session = await node.connect();
    await assertRejects(() => session.query("select pgraft_version()"));

    node.restart();

    await until(async () => assertEquals((await session.query("select pgraft_test()")).rows, [["t"]]), {
      what: "the same session is answered again",
    });
    await cluster.settled();
  });
}
