/**
 * Tests the bridge: the Unix socket through which pgraft's SQL functions call the node. It speaks PostgreSQL's wire
 * protocol, and the tests act as the client. The node is not bootstrapped, so it answers reads but fails writes.
 *
 * `withBridge()` starts a bridge, and `call()` logs in to it, calls one SQL function and returns the raw response.
 *
 * @module
 */
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { Scope } from "../../base/mod.ts";
import { type ProposeOptions, RaftError, type RaftServer } from "../../raft/mod.ts";
import { contextBeforeBootstrap } from "../../tests/kits/server/sql/bridge_kit.ts";
import type { AuditedCall, AuditLog } from "../platform/http/audit.ts";
import { proposerOn } from "../../tests/kits/server/node_kit.ts";
import { startBridge } from "./bridge.ts";
import type { BridgeContext } from "./functions/context.ts";

/** An upper bound for the round trips that it takes the bridge to notice a disconnect. */
const MAX_ROUNDS = 100;
const POSTGRES_PORT = 5432;
/** The socket that the bridge opens next to a PostgreSQL on that port. */
const SOCKET_NAME = ".s.PGSQL.7434";
const PROTOCOL_3_0 = "\0\x03\0\0";
const READY_FOR_QUERY = "Z\0\0\0\x05I";
// SQLSTATEs. The first is pgraft's own.
const NOT_BOOTSTRAPPED = "RF002";
const UNDEFINED_FUNCTION = "42883";

interface TestBridge {
  readonly path: string;
  /** What the bridge has written to the audit log. */
  readonly audited: readonly AuditedCall[];
}

Deno.test("the bridge audits a write, with its arguments by name", () =>
  withBridge(async ({ path, audited }) => {
    await call(path, "pgraft_kv_put", { values: ["color", "blue"] });

    const entries = audited.map(({ caller, from, call, kind, request, outcome }) => (
      { caller, from, call, kind, request, outcome }
    ));
    assertEquals(entries, [{
      caller: "sql function",
      from: "unix socket",
      call: "pgraft_kv_put",
      kind: "data",
      request: { key: "color", value: "blue" },
      outcome: NOT_BOOTSTRAPPED,
    }]);
  }));

Deno.test("the bridge does not audit a read", () =>
  withBridge(async ({ path, audited }) => {
    await call(path, "pgraft_get_leader");

    assertEquals(audited, []);
  }));

Deno.test("only its owner may use the bridge's socket", () =>
  withBridge(async ({ path }) => {
    const { mode } = await Deno.stat(path);

    assertEquals((mode ?? 0) & 0o777, 0o600);
  }));

// A startup message begins with four bytes for its length, and four for the protocol's version.
const PROTOCOL_VIOLATIONS = {
  "an HTTP request": "GET / HTTP/1.1\r\n\r\n",
  "a startup message that is too short": "\0\0\0\x04",
  "a startup message that is too long": "\xff\xff\xff\xff",
  "a startup message of protocol 2.0": "\0\0\0\x08\0\x02\0\0",
};

for (const [name, greeting] of Object.entries(PROTOCOL_VIOLATIONS)) {
  Deno.test(`the bridge disconnects a client that sends ${name}`, () =>
    withBridge(async ({ path }) => {
      using conn = await Deno.connect({ transport: "unix", path });

      await conn.write(bytesOf(greeting));

      // This would never return if the bridge kept the connection open.
      await untilDisconnected(conn);
    }));
}

Deno.test("the bridge ignores a call in the startup options, which any role can set", () =>
  withBridge(async ({ path, audited }) => {
    const response = await call(path, "pgraft_get_leader", { startupOptions: encodeCall("pgraft_kv_reset") });

    // The DataRow (D) has the result of pgraft_get_leader, 0 for no leader. The reset would have been audited.
    assertMatch(response, /D.*\{"value":0\}/s);
    assertEquals(audited, []);
  }));

Deno.test("the bridge rejects an unknown call with undefined_function", () =>
  withBridge(async ({ path }) => {
    const response = await call(path, "nothing");

    // Field C of an ErrorResponse is the SQLSTATE.
    assertStringIncludes(response, `C${UNDEFINED_FUNCTION}\0`);
  }));

interface StuckNode {
  readonly context: BridgeContext;
  /** Resolves at the first proposal, with the callback through which Raft asks whether its caller still waits. */
  readonly proposed: Promise<() => boolean>;
  failProposal(): void;
}

/** A running node whose Raft server never commits a proposal. */
async function createStuckNode(): Promise<StuckNode> {
  const proposed = Promise.withResolvers<() => boolean>();
  const outcome = Promise.withResolvers<never>();
  const raft = {
    leadership: () => ({ leaderId: 1 }),
    proposeOperation: (_: unknown, { isWanted }: Required<ProposeOptions>) => {
      proposed.resolve(isWanted);
      return outcome.promise;
    },
  } as unknown as RaftServer;
  const context = await contextBeforeBootstrap();
  context.node.lifecycle.enter("running");
  Object.assign(context.node, { raft, internal: proposerOn(raft) });
  const failProposal = (): void => outcome.reject(new RaftError("no_quorum", "No leader took it"));
  return { context, proposed: proposed.promise, failProposal };
}

Deno.test("the bridge withdraws a pending proposal when its client disconnects", async () => {
  const node = await createStuckNode();
  await withBridge(async ({ path }) => {
    const conn = await sendCall(path, "pgraft_kv_reset");
    const isWanted = await node.proposed;
    // The bridge cannot stop while the call is pending.
    using cleanup = new DisposableStack();
    cleanup.defer(node.failProposal);
    assertEquals(isWanted(), true);

    conn.close();
    // Other calls give the bridge time to notice.
    for (let round = 0; isWanted() && round < MAX_ROUNDS; round++) await call(path, "pgraft_test");

    assertEquals(isWanted(), false);
  }, node.context);
});

/** Runs a bridge in a temporary directory. */
async function withBridge(run: (bridge: TestBridge) => Promise<void>, context?: BridgeContext): Promise<void> {
  const audited: AuditedCall[] = [];
  const audit: AuditLog = { isEnabled: () => true, record: (call) => audited.push(call) };
  const services = { context: context ?? await contextBeforeBootstrap(), audit, traces: () => false };
  const directory = await Deno.makeTempDir({ prefix: "pgraft-bridge-" });
  const scope = new Scope();
  await startBridge({ directory, port: POSTGRES_PORT }, services, scope);
  try {
    await run({ path: `${directory}/${SOCKET_NAME}`, audited });
  } finally {
    await scope.close();
    await Deno.remove(directory, { recursive: true });
  }
}

/** One byte for each character. */
function bytesOf(text: string): Uint8Array {
  return Uint8Array.from(text, (character) => character.charCodeAt(0));
}

/** A protocol message: its type ("" for the startup message), its length and its body. */
function encodeMessage(type: string, body: string): Uint8Array {
  const bytes = bytesOf(`${type}\0\0\0\0${body}`);
  new DataView(bytes.buffer).setUint32(type.length, bytes.length - type.length);
  return bytes;
}

/** A call travels as JSON in hex. */
function encodeCall(operation: string, values: readonly string[] = []): string {
  return new TextEncoder().encode(JSON.stringify({ operation, arguments: values })).toHex();
}

/** Reads up to the next ReadyForQuery message, and returns all bytes as text. */
async function untilReady(conn: Deno.Conn): Promise<string> {
  let received = "";
  while (!received.endsWith(READY_FOR_QUERY)) {
    const bytes = new Uint8Array(4096);
    const read = await conn.read(bytes);
    if (read === null) throw new Error(`It hung up after ${received}`);
    received += String.fromCharCode(...bytes.subarray(0, read));
  }
  return received;
}

/** Reads until the bridge closes or resets the connection. */
async function untilDisconnected(conn: Deno.Conn): Promise<void> {
  const buffer = new Uint8Array(1024);
  while (await conn.read(buffer).catch(() => null) !== null) { /* Its error message does not matter. */ }
}

interface CallOptions {
  readonly values?: readonly string[];
  /** The `options` parameter of the startup message. */
  readonly startupOptions?: string;
}

/** Logs in and sends a call, without reading its result. */
async function sendCall(path: string, operation: string, options: CallOptions = {}): Promise<Deno.Conn> {
  const { values = [], startupOptions = "" } = options;
  const conn = await Deno.connect({ transport: "unix", path });
  await conn.write(encodeMessage("", `${PROTOCOL_3_0}user\0pgraft\0options\0${startupOptions}\0\0`));
  await untilReady(conn);
  await conn.write(encodeMessage("Q", `CALL ${encodeCall(operation, values)}\0`));
  return conn;
}

/** Makes a call on a new connection, and returns the raw response. */
async function call(path: string, operation: string, options?: CallOptions): Promise<string> {
  using conn = await sendCall(path, operation, options);
  return await untilReady(conn);
}
