import { type Random, randomBelow, Scope } from "../../base/mod.ts";
import { SQL_FUNCTIONS } from "../../pg/sql/mod.ts";
import { AuditTrail } from "../../server/platform/http/audit.ts";
import { Problem } from "../../server/platform/http/problem.ts";
import { startBridge } from "../../server/sql/bridge.ts";
import { ClientConnection, ClientProtocolError } from "../../server/sql/client_connection.ts";
import type { SessionOptions } from "../../server/sql/run_query.ts";
import { serveSession } from "../../server/sql/session.ts";
import { parseStatement } from "../../server/sql/statement.ts";
import { protocolMessage, startupPacket } from "../kits/server/router/router_kit.ts";
import { openMemoryNode } from "./memory_node.ts";
import { draw, fuzzBytes, join, jsonOf, mutate, mutateValue, oddValue, oneIn } from "./mutate.ts";
import { cutsOf, sendAndClose } from "./raw.ts";
import { type Bytes, type FuzzTarget, fuzzVector, inTime, maxResponseBytesFor, must, untilTarget } from "./target.ts";

const MAX_ANSWER_BYTES = 1_000_000;
/** Excluded operations: they keep waiting even after their caller has disconnected. */
const LASTING = new Set(["pgraft_commit_log"]);
const FUNCTIONS = SQL_FUNCTIONS.filter(({ implementation }) =>
  implementation.kind !== "call" || !LASTING.has(implementation.operation)
);

function valueOf(random: Random, type: string): unknown {
  if (oneIn(random, 5)) return oddValue(random);
  if (type === "boolean") return oneIn(random, 2);
  if (type === "text" || type === "jsonb") {
    return draw(random, ["a", "b/1", "{}"]);
  }
  return type === "timestamptz" ? "2026-01-01" : randomBelow(random, 9);
}

/** Generates a call in the extension's encoding. */
function call(random: Random): string {
  const one = draw(random, FUNCTIONS);
  const does = one?.implementation;
  const operation = does?.kind === "call" ? does.operation : one?.name;
  const values = (one?.arguments ?? []).map(({ type }) => valueOf(random, type));
  const asked = mutateValue(random, { operation, arguments: values });
  return jsonOf(random, oneIn(random, 3) ? asked : { operation, arguments: values }).toHex();
}

function statement(random: Random): Bytes {
  const text = fuzzBytes(oneIn(random, 10) ? "set client_encoding to 'LATIN1'" : `CALL ${call(random)}`);
  return oneIn(random, 2) ? mutate(random, text) : text;
}

function takeStatement(input: Bytes): void {
  try {
    parseStatement(new TextDecoder().decode(input));
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
  }
}

function startup(rest = ""): Bytes {
  return startupPacket(196_608, `user\0pgraft\0database\0pgraft\0${rest}\0`).slice();
}

/** Generates the messages after a login, mostly queries. */
function statements(random: Random): Bytes {
  const many = Array.from({ length: 1 + randomBelow(random, 3) }, () => {
    const one = protocolMessage("Q", join(statement(random), Uint8Array.of(0)));
    return oneIn(random, 5) ? mutate(random, one.slice()) : one;
  });
  if (oneIn(random, 8)) many.push(protocolMessage("P", "\0select 1\0\0\0"));
  return join(...many);
}

function session(random: Random): Bytes {
  const brought = oneIn(random, 2) ? `options\0${call(random)}\0` : "";
  const first = startup(brought);
  return join(oneIn(random, 5) ? mutate(random, first) : first, statements(random));
}

function latin1(bytes: Uint8Array): string {
  return new TextDecoder("latin1").decode(bytes);
}

/** Creates a fake connection that delivers the input in chunks and records the responses. */
function createClient(input: Bytes): { readonly conn: Deno.Conn; heard(): Bytes } {
  const parts = [...cutsOf(input)];
  const heard: Uint8Array[] = [];
  const conn: Pick<Deno.Conn, "read" | "write" | "close"> = {
    read: (buffer) => {
      const part = parts.shift();
      if (part === undefined) return Promise.resolve(null);
      const taken = part.subarray(0, buffer.length);
      buffer.set(taken);
      if (taken.length < part.length) {
        parts.unshift(part.subarray(taken.length));
      }
      return Promise.resolve(taken.length);
    },
    write: (bytes) => {
      heard.push(bytes.slice());
      return Promise.resolve(bytes.length);
    },
    close: () => {},
  };
  return { conn: conn as Deno.Conn, heard: () => join(...heard) };
}

const KINDS = "RSZTDCEv";

/** Checks that the bridge has sent only whole messages of known types. */
function checkMessages(heard: Bytes): void {
  let at = 0;
  const view = new DataView(heard.buffer);
  while (at < heard.length) {
    const kind = String.fromCharCode(heard[at] ?? 0);
    must(KINDS.includes(kind), `The bridge says a message "${kind}"`);
    must(at + 5 <= heard.length, "The bridge ends in the middle of a message");
    at += 1 + view.getUint32(at + 1);
  }
  must(at === heard.length, "The bridge ends in the middle of a message");
}

async function attend(input: Bytes, options: SessionOptions): Promise<void> {
  const { conn, heard } = createClient(input);
  try {
    await inTime("the end of a session", serveSession(new ClientConnection(conn), options));
  } catch (error) {
    if (!(error instanceof ClientProtocolError)) throw error;
  }
  const said = heard();
  must(said.length <= maxResponseBytesFor(MAX_ANSWER_BYTES, input), `${said.length} bytes came back`);
  checkMessages(said);
  const failure = /CXX000\0M([^\0]*)/.exec(latin1(said))?.[1];
  must(failure === undefined, `A call failed as none may: ${failure}`);
}

/** Logs in and makes a valid call. */
async function askProperly(path: string): Promise<void> {
  using conn = await Deno.connect({ transport: "unix", path });
  const buffer = new Uint8Array(65_536);
  let heard: Bytes = new Uint8Array();
  const hear = async (what: string): Promise<void> => {
    while (!latin1(heard).includes(what)) {
      const got = await inTime(`${what} from the bridge`, conn.read(buffer));
      must(got !== null, `The bridge hung up after ${latin1(heard)}`);
      heard = join(heard, buffer.subarray(0, got));
    }
  };
  await conn.write(startup());
  await hear("Z\0\0\0\x05I");
  const asked = fuzzBytes(JSON.stringify({ operation: "pgraft_get_leader", arguments: [] }));
  await conn.write(protocolMessage("Q", `CALL ${asked.toHex()}\0`));
  await hear("SELECT 1");
  must(latin1(heard).includes('{"value":1}'), "Another node leads");
}

/** The SQL bridge target: statements, sessions, and connections to its socket. */
export async function openBridge(): Promise<FuzzTarget> {
  await using stack = new AsyncDisposableStack();
  const node = stack.use(await openMemoryNode());
  const { context } = node;
  const options = { context, audit: new AuditTrail("off"), traces: () => false };
  const directory = await Deno.makeTempDir({ prefix: "pgraft-bridge-" });
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  const path = `${directory}/.s.PGSQL.7434`;
  await startBridge({ directory, port: 5432 }, options, stack.use(new Scope()));
  const ending = stack.move();
  return {
    ways: [
      fuzzVector("statements", 30, { make: statement, take: takeStatement }),
      fuzzVector("sessions", 40, { make: session, take: (input) => attend(input, options), mayChange: true }),
      fuzzVector("connections", 3, {
        make: session,
        take: async (input) => {
          await sendAndClose(await Deno.connect({ transport: "unix", path }), input, MAX_ANSWER_BYTES);
        },
        mayChange: true,
      }),
    ],
    state: node.state,
    examine: async () => {
      await askProperly(path);
      await untilTarget("nobody is left", () => context.counts.connections === 0);
    },
    [Symbol.asyncDispose]: () => ending.disposeAsync(),
  };
}
