import { assertEquals, assertMatch } from "@std/assert";
import { Scope } from "../../base/mod.ts";
import { type ProposeOptions, RaftError, type RaftServer } from "../../raft/mod.ts";
import { contextBeforeBootstrap } from "../../tests/kits/server/sql/bridge_kit.ts";
import { type AuditedCall, type AuditLog, AuditTrail } from "../platform/http/audit.ts";
import { proposerOn } from "../../tests/kits/server/node_kit.ts";
import { startBridge } from "./bridge.ts";
import type { BridgeContext } from "./functions/context.ts";

/** So many clients are served at most until the bridge has heard that another has gone. */
const MAX_ROUNDS = 100;

Deno.test("the bridge records the calls that change something, with the names of their arguments", async () => {
  const audited: AuditedCall[] = [];
  const audit: AuditLog = { isEnabled: () => true, record: (one) => audited.push(one) };
  await withSocket(await contextBeforeBootstrap(), async (path) => {
    for (const [operation, ...values] of [["pgraft_get_leader"], ["pgraft_kv_put", "a", "b"]] as const) {
      using conn = await sendCall(path, operation, values);
      await untilReady(conn);
    }
  }, audit);
  assertEquals(
    audited.map(({ caller, from, call, kind, request, outcome }) => [caller, from, call, kind, request, outcome]),
    [["sql function", "unix socket", "pgraft_kv_put", "data", { key: "a", value: "b" }, "RF002"]],
  );
});

Deno.test("the bridge disconnects a client that does not speak its protocol, and serves others", async () =>
  withSocket(await contextBeforeBootstrap(), async (path) => {
    assertEquals(((await Deno.stat(path)).mode ?? 0) & 0o777, 0o600);
    const greetings = ["GET / HTTP/1.1\r\n\r\n", "\0\0\0\x04", "\xff\xff\xff\xff", "\0\0\0\x08\0\x02\0\0"];
    for (const text of greetings) {
      using conn = await Deno.connect({ transport: "unix", path });
      await conn.write(Uint8Array.from(text, (one) => one.charCodeAt(0)));
      const rest = new Uint8Array(1024);
      while (await conn.read(rest).catch(() => null) !== null) { /* until it hangs up */ }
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
  await conn.write(packet("", `\0\x03\0\0user\0pgraft\0options\0${options}\0\0`));
  await untilReady(conn);
  await conn.write(packet("Q", `CALL ${encodeCall(operation, values)}\0`));
  return conn;
}

function packet(type: string, body: string): Uint8Array {
  const text = `${type}\0\0\0\0${body}`;
  const bytes = Uint8Array.from(text, (one) => one.charCodeAt(0));
  new DataView(bytes.buffer).setUint32(type.length, body.length + 4);
  return bytes;
}

async function untilReady(conn: Deno.Conn): Promise<string> {
  let told = "";
  while (!told.endsWith("Z\0\0\0\x05I")) {
    const bytes = new Uint8Array(4096);
    const read = await conn.read(bytes);
    if (read === null) throw new Error(`It hung up after ${told}`);
    told += String.fromCharCode(...bytes.subarray(0, read));
  }
  return told;
}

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

Deno.test("a call in the startup message, which any role can have PostgreSQL send, is not run", async () => {
  const audited: AuditedCall[] = [];
  const audit: AuditLog = { isEnabled: () => true, record: (one) => audited.push(one) };
  await withSocket(await contextBeforeBootstrap(), async (path) => {
    using conn = await sendCall(path, "pgraft_get_leader", [], encodeCall("pgraft_kv_reset"));
    assertMatch(await untilReady(conn), /D.*\{"value":0\}/s);
  }, audit);
  assertEquals(audited, []);
});

Deno.test("an unknown call is refused", async () =>
  withSocket(await contextBeforeBootstrap(), async (path) => {
    using conn = await sendCall(path, "nothing");
    assertMatch(await untilReady(conn), /C42883\0/);
  }));

Deno.test("a change whose client has gone before a leader took it is not wanted any more", async () => {
  const asked = Promise.withResolvers<() => boolean>();
  const proposal = Promise.withResolvers<never>();
  const context = await contextBeforeBootstrap();
  const raft = {
    leadership: () => ({ leaderId: 1 }),
    proposeOperation: (_: unknown, { isWanted }: Required<ProposeOptions>) => {
      asked.resolve(isWanted);
      return proposal.promise;
    },
  } as unknown as RaftServer;
  context.node.lifecycle.enter("running");
  Object.assign(context.node, { raft, internal: proposerOn(raft) });
  await withSocket(context, async (path) => {
    const conn = await sendCall(path, "pgraft_kv_reset");
    const isWanted = await asked.promise;
    assertEquals(isWanted(), true);
    conn.close();
    for (let rounds = 0; isWanted() && rounds < MAX_ROUNDS; rounds++) {
      using other = await sendCall(path, "pgraft_test");
      await untilReady(other);
    }
    const wasWanted = isWanted();
    proposal.reject(new RaftError("no_quorum", "No leader took it"));
    assertEquals(wasWanted, false);
  });
});
