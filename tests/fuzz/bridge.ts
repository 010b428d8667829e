import { type Random, randomBelow } from "../../base/mod.ts";
import { clientFinalOf, scramKeys } from "../../pg/protocol/mod.ts";
import { SQL_FUNCTIONS, SQL_VIEWS } from "../../pg/sql/mod.ts";
import { Problem } from "../../server/platform/http/problem.ts";
import { AuditTrail } from "../../server/platform/observe/audit.ts";
import type { BridgeUser } from "../../server/sql/authentication.ts";
import { startBridge } from "../../server/sql/bridge.ts";
import { ClientConnection, ClientProtocolError } from "../../server/sql/client_connection.ts";
import { serveSession, type SessionOptions } from "../../server/sql/session.ts";
import { parseStatement } from "../../server/sql/statement.ts";
import { freePort } from "../kits/base/ports.ts";
import { clientKeyOf } from "../kits/postgres/scram_client.ts";
import { protocolMessage, startupPacket } from "../kits/server/router/router_kit.ts";
import { openMemoryNode } from "./memory_node.ts";
import { draw, fuzzBytes, join, jsonOf, mutate, mutateValue, oddText, oddValue, oneIn } from "./mutate.ts";
import { cutsOf, sendToPort } from "./raw.ts";
import {
  type Bytes,
  type FuzzTarget,
  type FuzzVector,
  fuzzVector,
  inTime,
  maxResponseBytesFor,
  must,
  untilTarget,
} from "./target.ts";

const PASSWORD = "fuzz";
const NONCE = "fuzz";
const MAX_ANSWER_BYTES = 1_000_000;
/** A placeholder for the client's SCRAM proof, which depends on the server's first message. */
const PROOF = fuzzBytes("{{proof}}");
/** Excluded operations: they keep waiting even after their caller has disconnected. */
const LASTING = new Set(["pgraft_commit_log", "pgraft_execute_wait"]);
const FUNCTIONS = SQL_FUNCTIONS.filter(({ implementation }) =>
  implementation.kind !== "call" || !LASTING.has(implementation.operation)
);
const SSL_REQUEST = 80_877_103;

function valueOf(random: Random, type: string): unknown {
  if (oneIn(random, 5)) return oddValue(random);
  if (type === "boolean") return oneIn(random, 2);
  if (type === "text" || type === "jsonb") {
    return draw(random, ["a", "b/1", "{}"]);
  }
  return type === "timestamptz" ? "2026-01-01" : randomBelow(random, 9);
}

function literal(value: unknown): string {
  if (typeof value === "number" || typeof value === "boolean" || value === null) {
    return `${value}`;
  }
  return `'${String(value).replaceAll("'", "''")}'`;
}

/** Generates a user's query: a function call or a select from a view. */
function select(random: Random): string {
  if (oneIn(random, 4)) {
    return `SELECT * FROM pgraft.${draw(random, SQL_VIEWS)?.name};`;
  }
  const one = draw(random, FUNCTIONS);
  const values = (one?.arguments ?? []).map(({ type }) => literal(valueOf(random, type)));
  return `select ${one?.name}(${values.join(", ")})`;
}

/** Generates a call in the extension's encoding. */
function call(random: Random): string {
  const one = draw(random, FUNCTIONS);
  const does = one?.implementation;
  const operation = does?.kind === "call" ? does.operation : "pgraft_execute";
  const values = (one?.arguments ?? []).map(({ type }) => valueOf(random, type));
  const asked = mutateValue(random, { operation, arguments: values });
  return jsonOf(random, oneIn(random, 3) ? asked : { operation, arguments: values }).toHex();
}

function statement(random: Random): Bytes {
  const text = fuzzBytes(oneIn(random, 3) ? `CALL ${call(random)}` : select(random));
  return oneIn(random, 2) ? mutate(random, text) : text;
}

function takeStatement(input: Bytes): void {
  try {
    parseStatement(new TextDecoder().decode(input));
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
  }
}

function startup(user: string, rest = ""): Bytes {
  return startupPacket(196_608, `user\0${user}\0database\0pgraft\0${rest}\0`).slice();
}

const FIRST = protocolMessage("p", `SCRAM-SHA-256\0\0\0\0\x1en,,n=,r=${NONCE}`);

/** Generates a login with a wrong SCRAM proof. The other messages are valid before mutation. */
function strange(random: Random): Bytes {
  const final = `c=biws,r=${NONCE},p=${btoa(oddText(random).replaceAll(/[^ -~]/g, "x"))}`;
  const parts = [
    ...oneIn(random, 4) ? [startupPacket(SSL_REQUEST).slice()] : [],
    startup(draw(random, ["pgraft_admin", "pgraft_monitor", "pgraft_admin", "x"])),
    FIRST,
    protocolMessage("p", final),
    protocolMessage("Q", "select pgraft_kv_put('stolen', '1')\0"),
  ];
  return join(...parts.map((part) => oneIn(random, 3) ? mutate(random, part.slice()) : part));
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

function known(random: Random): Bytes {
  const user = draw(random, ["pgraft_admin", "pgraft_monitor"]);
  return join(startup(user), FIRST, PROOF, statements(random));
}

function trusted(random: Random): Bytes {
  const brought = oneIn(random, 2) ? `options\0${call(random)}\0` : "";
  const first = startup("pgraft", brought);
  const answer = brought === "" ? new Uint8Array() : protocolMessage("Q", "ANSWER\0");
  return join(oneIn(random, 5) ? mutate(random, first) : first, answer, statements(random));
}

/** Computes the client's final SCRAM message from the bytes received. */
type Prover = (heard: Bytes) => Bytes;

function createProver(keys: BridgeUser["keys"]): Prover {
  const key = clientKeyOf(PASSWORD, keys.salt);
  return (heard) => {
    const serverFirst = /r=[^,]*,s=[^,]*,i=\d+/.exec(latin1(heard))?.[0] ?? "";
    return protocolMessage("p", clientFinalOf(`n=,r=${NONCE}`, serverFirst, "n,,", key)).slice();
  };
}

function latin1(bytes: Uint8Array): string {
  return new TextDecoder("latin1").decode(bytes);
}

/** Creates a fake connection that delivers the input in chunks and records the responses. */
function createClient(input: Bytes, prove: Prover): { readonly conn: Deno.Conn; heard(): Bytes } {
  const at = latin1(input).indexOf("{{proof}}");
  const [before, after] = at < 0
    ? [input, new Uint8Array()]
    : [input.subarray(0, at), input.subarray(at + PROOF.length)];
  const parts: (Uint8Array | "proof")[] = [...cutsOf(before)];
  if (at >= 0) parts.push("proof", ...cutsOf(after));
  const heard: Uint8Array[] = [];
  const conn: Pick<Deno.Conn, "read" | "write" | "close"> = {
    read: (buffer) => {
      let part = parts.shift();
      if (part === undefined) return Promise.resolve(null);
      if (part === "proof") part = prove(join(...heard));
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

const KINDS = "RSKZTDCIEAv";

/** Returns the type letters of the messages. Skips each leading `N`, the one-byte refusal of encryption. */
function kindsOf(heard: Bytes): string {
  let kinds = "";
  let at = 0;
  while (heard[at] === 78) at += 1;
  const view = new DataView(heard.buffer);
  while (at < heard.length) {
    const kind = String.fromCharCode(heard[at] ?? 0);
    must(KINDS.includes(kind), `The bridge says a message "${kind}"`);
    must(at + 5 <= heard.length, "The bridge ends in the middle of a message");
    at += 1 + view.getUint32(at + 1);
    kinds += kind;
  }
  must(at === heard.length, "The bridge ends in the middle of a message");
  return kinds;
}

async function attend(input: Bytes, options: SessionOptions, prove: Prover): Promise<void> {
  const { conn, heard } = createClient(input, prove);
  try {
    await inTime("the end of a session", serveSession(new ClientConnection(conn), options));
  } catch (error) {
    if (!(error instanceof ClientProtocolError)) throw error;
  }
  const said = heard();
  must(said.length <= maxResponseBytesFor(MAX_ANSWER_BYTES, input), `${said.length} bytes came back`);
  const kinds = kindsOf(said);
  const isIn = kinds.includes("Z");
  const mayBeIn = options.guard.kind === "trusted" || latin1(input).includes("{{proof}}");
  must(!isIn || mayBeIn, "Somebody came in without a password");
  const failure = /CXX000\0M([^\0]*)/.exec(latin1(said))?.[1];
  must(failure === undefined, `A call failed as none may: ${failure}`);
}

/** Logs in over TCP and runs a valid query. */
async function askProperly(port: number, prove: Prover): Promise<void> {
  using conn = await Deno.connect({ hostname: "127.0.0.1", port });
  const buffer = new Uint8Array(65_536);
  let heard: Bytes = new Uint8Array();
  const hear = async (what: string): Promise<void> => {
    while (!latin1(heard).includes(what)) {
      const got = await inTime(`${what} from the bridge`, conn.read(buffer));
      must(got !== null, `The bridge hung up after ${latin1(heard)}`);
      heard = join(heard, buffer.subarray(0, got));
    }
  };
  await conn.write(join(startup("pgraft_admin"), FIRST));
  await hear(",i=4096");
  await conn.write(prove(heard));
  await hear("Z\0\0\0\x05I");
  await conn.write(protocolMessage("Q", "select pgraft_get_leader()\0"));
  await hear("SELECT 1");
  must(latin1(heard).includes("\0\x01\0\0\0\x011"), "Another node leads");
}

/** The SQL bridge target: statements, logins and sessions of every kind of client. */
export async function openBridge(): Promise<FuzzTarget> {
  await using stack = new AsyncDisposableStack();
  const node = stack.use(await openMemoryNode());
  const { context } = node;
  const keys = scramKeys(PASSWORD);
  const prove = createProver(keys);
  const users = new Map<string, BridgeUser>([["pgraft_admin", { keys, principal: "admin" }], ["pgraft_monitor", {
    keys,
    principal: "monitor",
  }]]);
  const shared = { context, audit: new AuditTrail("off"), traces: () => false };
  const port = freePort();
  const listen = { host: "127.0.0.1", port };
  const bridge = await startBridge({ ...shared, socket: null, tcp: { listen, users } });
  stack.defer(() => bridge.stop());
  const ending = stack.move();
  const session = (guard: SessionOptions["guard"]): FuzzVector["take"] => (input) =>
    attend(input, { ...shared, guard, from: "fuzz" }, prove);
  const byPassword = session({ kind: "scram", users });
  return {
    ways: [
      fuzzVector("statements", 30, { make: statement, take: takeStatement }),
      fuzzVector("sessions of strangers", 30, { make: strange, take: byPassword }),
      fuzzVector("sessions with a password", 20, { make: known, take: byPassword, mayChange: true }),
      fuzzVector("sessions of the extension", 20, {
        make: trusted,
        take: session({ kind: "trusted" }),
        mayChange: true,
      }),
      fuzzVector("strangers' connections", 3, {
        make: strange,
        take: async (input) => void await sendToPort(port, input, MAX_ANSWER_BYTES),
      }),
    ],
    state: node.state,
    examine: async () => {
      await askProperly(port, prove);
      await untilTarget("nobody is left", () => context.counts.connections === 0);
    },
    [Symbol.asyncDispose]: () => ending.disposeAsync(),
  };
}
