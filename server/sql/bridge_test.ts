/**
 * Tests the bridge: the Unix socket through which pgraft's SQL functions call the node. It speaks PostgreSQL's wire
 * protocol, and the tests act as the client.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { Scope } from "../../base/mod.ts";
import { type ProposeOptions, RaftError, type RaftServer } from "../../raft/mod.ts";
import { contextBeforeBootstrap } from "../../tests/kits/server/sql/bridge_kit.ts";
import { type AuditedCall, type AuditLog, AuditTrail } from "../platform/http/audit.ts";
import { proposerOn } from "../../tests/kits/server/node_kit.ts";
import { startBridge } from "./bridge.ts";
import type { BridgeContext } from "./functions/context.ts";

/** An upper bound for the round trips that it takes the bridge to notice a disconnect. */
const MAX_ROUNDS = 100;

Deno.test("the bridge audits calls that change state, with their argument names", async () => {
  const audited: AuditedCall[] = [];
  const audit: AuditLog = { isEnabled: () => true, record: (item) => audited.push(item) };
  await withSocket(await contextBeforeBootstrap(), async (path) => {
    for (const [operation, ...values] of [["pgraft_get_leader"], ["pgraft_kv_put", "a", "b"]] as const) {
      using conn = await sendCall(path, operation, values);
      await untilReady(conn);
    }
  }, audit);

  // The read is not audited. The write fails with RF002, because the node is not bootstrapped.
  assertEquals(
    audited.map(({ caller, from, call, kind, request, outcome }) => [caller, from, call, kind, request, outcome]),
    [["sql function", "unix socket", "pgraft_kv_put", "data", { key: "a", value: "b" }, "RF002"]],
  );
});

Deno.test("the bridge's socket is private, and disconnects a client that violates the protocol", async () =>
  withSocket(await contextBeforeBootstrap(), async (path) => {
    assertEquals(((await Deno.stat(path)).mode ?? 0) & 0o777, 0o600);

    // HTTP, a length that is too short, one that is too long, and protocol version 2.
    const greetings = ["GET / HTTP/1.1\r\n\r\n", "\0\0\0\x04", "\xff\xff\xff\xff", "\0\0\0\x08\0\x02\0\0"];
    for (const text of greetings) {
      using conn = await Deno.connect({ transport: "unix", path });
      await conn.write(Uint8Array.from(text, (item) => item.charCodeAt(0)));
      const buffer = new Uint8Array(1024);
      while (await conn.read(buffer).catch(() => null) !== null) { /* until it hangs up */ }
    }
  }));

function encodeCall(operation: string, values: readonly string[] = []): string {
  return new TextEncoder().encode(JSON.stringify({ operation, arguments: values })).toHex();
}

/** Logs in and sends a call, without reading its result. */
async function sendCall(
  path: string,
  operation: string,
  values: readonly string[] = [],
  options = "",
): Promise<Deno.Conn> {
  const conn = await Deno.connect({ transport: "unix", path });
  await conn.write(encodeMessage("", `\0\x03\0\0user\0pgraft\0options\0${options}\0\0`));
  await untilReady(conn);
  await conn.write(encodeMessage("Q", `CALL ${encodeCall(operation, values)}\0`));
  return conn;
}

/** A protocol message: its type ("" for the startup message), its length and its body. */
function encodeMessage(type: string, body: string): Uint8Array {
  const text = `${type}\0\0\0\0${body}`;
  const bytes = Uint8Array.from(text, (item) => item.charCodeAt(0));
  new DataView(bytes.buffer).setUint32(type.length, body.length + 4);
  return bytes;
}

/** Reads up to the next ReadyForQuery message, and returns all bytes as text. */
async function untilReady(conn: Deno.Conn): Promise<string> {
  let received = "";
  while (!received.endsWith("Z\0\0\0\x05I")) {
    const bytes = new Uint8Array(4096);
    const read = await conn.read(bytes);
    if (read === null) throw new Error(`It hung up after ${received}`);
    received += String.fromCharCode(...bytes.subarray(0, read));
  }
  return received;
}

/** Runs a bridge in a temporary directory, and passes its socket's path to `run`. */
async function withSocket(
  context: BridgeContext,
  run: (path: string) => Promise<void>,
  audit: AuditLog = new AuditTrail("off"),
): Promise<void> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-bridge-" });
  const scope = new Scope();
  await startBridge({ directory, port: 5432 }, { context, audit, traces: () => false }, scope);
  try {
    await run(`${directory}/.s.PGSQL.7434`);
  } finally {
    await scope.close();
    await Deno.remove(directory, { recursive: true });
  }
}

Deno.test("the bridge ignores a call in the startup options, which any role can set", async () => {
  const audited: AuditedCall[] = [];
  const audit: AuditLog = { isEnabled: () => true, record: (item) => audited.push(item) };
  await withSocket(await contextBeforeBootstrap(), async (path) => {
    using conn = await sendCall(path, "pgraft_get_leader", [], encodeCall("pgraft_kv_reset"));
    // The only DataRow is the result of pgraft_get_leader.
    assertMatch(await untilReady(conn), /D.*\{"value":0\}/s);
  }, audit);
  assertEquals(audited, []);
});

Deno.test("the bridge rejects an unknown call with undefined_function (42883)", async () =>
  withSocket(await contextBeforeBootstrap(), async (path) => {
    using conn = await sendCall(path, "nothing");
    assertMatch(await untilReady(conn), /C42883\0/);
  }));

Deno.test("the bridge withdraws a pending proposal when its client disconnects", async () => {
  const proposed = Promise.withResolvers<() => boolean>();
  const proposal = Promise.withResolvers<never>();
  const context = await contextBeforeBootstrap();
  // This Raft server holds the proposal, and hands out the callback that says whether it is still wanted.
  const raft = {
    leadership: () => ({ leaderId: 1 }),
    proposeOperation: (_: unknown, { isWanted }: Required<ProposeOptions>) => {
      proposed.resolve(isWanted);
      return proposal.promise;
    },
  } as unknown as RaftServer;
  context.node.lifecycle.enter("running");
  Object.assign(context.node, { raft, internal: proposerOn(raft) });

  await withSocket(context, async (path) => {
    const conn = await sendCall(path, "pgraft_kv_reset");
    const isWanted = await proposed.promise;
    assertEquals(isWanted(), true);

    conn.close();
    // Other calls give the bridge time to notice.
    for (let rounds = 0; isWanted() && rounds < MAX_ROUNDS; rounds++) {
      using other = await sendCall(path, "pgraft_test");
      await untilReady(other);
    }

    const wasWanted = isWanted();
    proposal.reject(new RaftError("no_quorum", "No leader took it"));
    assertEquals(wasWanted, false);
  });
});
