import { present, type Random, randomBelow } from "../../base/mod.ts";
import { MAX_STARTUP_BYTES } from "../../pg/protocol/mod.ts";
import { BackendParser } from "../../server/router/data_path/wire/backend_parser.ts";
import { FrontendParser } from "../../server/router/data_path/wire/frontend_parser.ts";
import { readProxyHeader } from "../../server/router/data_path/wire/proxy_header.ts";
import { encodeClientRefusal } from "../../server/router/data_path/wire/refusal.ts";
import { parseFirstPacket, readLogin } from "../../server/router/data_path/wire/startup.ts";
import type { Router } from "../../server/router/router.ts";
import {
  cancelPacket,
  GREETING_BYTES,
  HEALTHY_CLUSTER,
  protocolMessage,
  serverGreeting,
  startTestRouter,
  startupPacket,
} from "../kits/server/router/router_kit.ts";
import { routedMember, routedState } from "../kits/server/router/routes_kit.ts";
import { draw, EDGES, join, mutate, oneIn } from "./mutate.ts";
import { cutsOf, sendToPort } from "./raw.ts";
import { type Bytes, type FuzzTarget, fuzzVector, inTime, must, untilTarget } from "./target.ts";

const HOST = "127.0.0.1";
const SSL_REQUEST = 80_877_103;
const GSS_REQUEST = 80_877_104;
const CANCEL_REQUEST = 80_877_102;
/** The maximum size of a PROXY protocol header. */
const MAX_HEADER_BYTES = 2048;
const MAX_ANSWER_BYTES = 300_000;

/** Generates a client's first packets. */
function opening(random: Random): Bytes {
  const asks = [SSL_REQUEST, GSS_REQUEST].filter(() => oneIn(random, 3)).map((code) => startupPacket(code));
  const minor = draw(random, [0, 0, 2, 9999]);
  const user = `user\0u${randomBelow(random, 9)}\0database\0d\0options\0-c a=b\0\0`;
  const first = oneIn(random, 4)
    ? cancelPacket(randomBelow(random, 100), draw(random, EDGES) ?? 0)
    : startupPacket(196_608, user);
  if (minor > 0) new DataView(first.buffer).setUint16(6, minor);
  const parts = [...asks, first].map((part) => mutate(random, part.slice()));
  if (oneIn(random, 2)) parts.push(protocolMessage("Q", "select 1\0").slice());
  return join(...parts);
}

/** Checks that later bytes do not change how the first packet is parsed. */
function takeOpening(input: Bytes): void {
  const whole = parseFirstPacket(input);
  const isTooMuch = input.length >= MAX_STARTUP_BYTES && whole.kind === "partial";
  must(!isTooMuch, "More is waited for than a startup packet may be long");
  for (const size of placesIn(input)) {
    const early = parseFirstPacket(input.subarray(0, size));
    must(
      early.kind === "partial" || early.kind === whole.kind,
      `It is ${early.kind} by ${size} bytes, and ${whole.kind} by all`,
    );
  }
  if (whole.kind !== "session") return;
  const size = new DataView(input.buffer, input.byteOffset).getUint32(0);
  const [login, alone] = [input, input.slice(0, size)].map(readLogin);
  must(JSON.stringify(login) === JSON.stringify(alone), "Who it is depends on what follows");
}

function placesIn(input: Bytes): number[] {
  const [first, second] = cutsOf(input);
  const cut = first?.length ?? 0;
  return [0, 1, 7, 8, cut, cut + (second?.length ?? 0)].filter((size) => size <= input.length);
}

function proxied(random: Random): Bytes {
  const isNew = oneIn(random, 2);
  const size = isNew ? 36 : 12;
  const bytes = new Uint8Array(16 + size);
  bytes.set([13, 10, 13, 10, 0, 13, 10, 81, 85, 73, 84, 10]);
  bytes.set([0x20 + randomBelow(random, 2), isNew ? 0x21 : 0x11, 0, size], 12);
  return join(mutate(random, bytes), startupPacket());
}

function takeHeader(input: Bytes): void {
  const header = readProxyHeader(input);
  const isTooMuch = input.length >= MAX_HEADER_BYTES && header.kind === "partial";
  must(!isTooMuch, "More is waited for than a header may be long");
  if (header.kind !== "header") return;
  must(header.size <= input.length, "A header is longer than what has come");
  const again = readProxyHeader(input.subarray(0, header.size));
  must(JSON.stringify(again) === JSON.stringify(header), "It depends on what follows");
}

const REFUSAL = encodeClientRefusal({ code: "57P03", message: "m", hint: "h" });

/** Generates backend messages, as an impostor at a server's address might send them. */
function answers(random: Random): Bytes {
  const parts = [
    serverGreeting(randomBelow(random, 9), 7),
    protocolMessage("N", "SWARNING\0RSyncRepWaitForLSN\0\0"),
    protocolMessage("D", "\0\x01\0\0\0\x01a"),
    protocolMessage("Z", "I"),
    REFUSAL,
  ].filter(() => !oneIn(random, 3));
  return mutate(random, join(...parts));
}

function sumOf({ pid, key, readyCount, framing: { isInvalid, left } }: BackendParser): string {
  return JSON.stringify({ pid, key, readyCount, isInvalid, left: isInvalid ? 0 : left });
}

/** Checks that chunked and whole input give the same parser state, unless the session was ended midway. */
function takeAnswers(input: Bytes): void {
  const whole = new BackendParser();
  const passed = whole.parse(input, input.length);
  must(passed >= 0 && passed <= input.length, `${passed} of ${input.length} bytes pass`);
  const pieces = new BackendParser();
  let isCut = false;
  for (const part of cutsOf(input)) {
    isCut ||= pieces.parse(part, part.length) < part.length;
    if (isCut) break;
  }
  must(isCut === passed < input.length, "Whether a session goes on depends on the pieces");
  must(isCut || sumOf(pieces) === sumOf(whole), `${sumOf(pieces)} is not ${sumOf(whole)}`);
}

/** Generates what a client sends after its startup packet. */
function requests(random: Random): Bytes {
  const parts = [
    protocolMessage("p", "SCRAM-SHA-256\0\0\0\0\x03n,,"),
    protocolMessage("Q", "set app.tenant = 1; select currval('s')\0"),
    protocolMessage("P", "\0select set_config($1, $2, false)\0\0\0"),
    protocolMessage("d", "1\n"),
    protocolMessage("c", ""),
    protocolMessage("S", ""),
  ].filter(() => !oneIn(random, 3));
  return mutate(random, join(...parts));
}

/** Checks that the pieces do not decide whether a session counts as idle. */
function takeRequests(input: Bytes): void {
  const [whole, pieces] = [[input], cutsOf(input)].map((parts) => {
    const parser = new FrontendParser();
    for (const part of parts) parser.parse(part, part.length);
    const { requestCount, isUnsynced, framing: { isInvalid, left } } = parser;
    return String([requestCount, isUnsynced, isInvalid, left, parser.unnamed]);
  });
  must(whole === pieces, `${pieces} is not ${whole}`);
}

/** A fake server that accepts every login and echoes all later bytes. */
interface Upstream extends AsyncDisposable {
  readonly port: number;
}

function openUpstream(): Upstream {
  const listener = Deno.listen({ hostname: HOST, port: 0 });
  const serving = new Set<Promise<void>>();
  const accepting = (async (): Promise<void> => {
    for await (const conn of listener) {
      const served = serve(conn).catch(() => {}).finally(() => {
        conn.close();
        serving.delete(served);
      });
      serving.add(served);
    }
  })().catch(() => {});
  return {
    port: listener.addr.port,
    [Symbol.asyncDispose]: async () => {
      listener.close();
      await accepting;
      await Promise.all(serving);
    },
  };
}

async function serve(conn: Deno.TcpConn): Promise<void> {
  const chunk = new Uint8Array(65_536);
  let isIn = false;
  while (true) {
    const got = await conn.read(chunk);
    if (got === null) return;
    const said = chunk.subarray(0, got);
    const code = got >= 8 ? new DataView(chunk.buffer).getUint32(4) : 0;
    if (code === CANCEL_REQUEST) return;
    const asks: boolean = !isIn && (code === SSL_REQUEST || code === GSS_REQUEST);
    const answer = asks ? Uint8Array.of(78) : isIn ? said : serverGreeting(7, 7);
    isIn ||= !asks;
    for (let at = 0; at < answer.length;) {
      at += await conn.write(answer.subarray(at));
    }
  }
}

async function startBefore({ port }: Upstream, proxyProtocol: boolean): Promise<Router> {
  const { phase, grant, seen } = HEALTHY_CLUSTER;
  const state = routedState(phase, grant, [1, 2, 3].map((id) => routedMember(id, { port })));
  const settings = { threads: 2, waitTimeoutMs: 5000, startupTimeoutMs: 5000, proxyProtocol };
  return await startTestRouter(settings, "host all all all trust", {
    electionTimeoutMs: () => 1000,
    state: () => state,
    observations: () => seen,
    confirm: () => Promise.resolve(),
    syncWaiters: () => Promise.resolve([]),
  });
}

async function clientsOf(router: Router): Promise<number> {
  const { sessions, connecting, waiting, pending_cancels } = await router.stats();
  const count = sessions.reduce((sum, one) => sum + one.count, 0);
  return count + connecting + waiting + pending_cancels;
}

async function exchange(conn: Deno.TcpConn, said: Uint8Array, size: number): Promise<Bytes> {
  for (let at = 0; at < said.length;) at += await conn.write(said.subarray(at));
  const heard = new Uint8Array(size);
  for (let at = 0; at < size;) {
    const got = await inTime("the answer to a session that stands", conn.read(heard.subarray(at)));
    must(got !== null, "A session that stood was ended");
    at += got;
  }
  return heard;
}

/** The router target: startup packets and backend messages, both parsed directly and sent over sockets. */
export async function openRouter(): Promise<FuzzTarget> {
  await using stack = new AsyncDisposableStack();
  const upstream = stack.use(openUpstream());
  const router = await startBefore(upstream, false);
  stack.use(router);
  const balanced = await startBefore(upstream, true);
  stack.use(balanced);
  const { read_write: port, read_only: other } = router.ports;
  const routerPorts = [present(port, "a port"), present(other, "a port")];
  const standing = await Deno.connect({ hostname: HOST, port: port ?? 0 });
  stack.defer(() => standing.close());
  await exchange(standing, startupPacket(), GREETING_BYTES);
  const ending = stack.move();
  return {
    ways: [
      fuzzVector("how clients begin", 40, { make: opening, take: takeOpening }),
      fuzzVector("a balancer's header", 20, { make: proxied, take: takeHeader }),
      fuzzVector("what servers say", 30, { make: answers, take: takeAnswers }),
      fuzzVector("what clients say", 30, { make: requests, take: takeRequests }),
      fuzzVector("clients' connections", 4, {
        make: opening,
        take: async (input) => {
          const chosen = routerPorts[input.length % routerPorts.length] ?? 0;
          await sendToPort(chosen, input, MAX_ANSWER_BYTES);
        },
      }),
      fuzzVector("a balancer's connections", 2, {
        make: proxied,
        take: async (input) => {
          await sendToPort(balanced.ports.read_write ?? 0, input, MAX_ANSWER_BYTES);
        },
      }),
    ],
    state: () => "",
    examine: async () => {
      // This session predates the first batch. It shows that its thread is alive and has not dropped it.
      const heard = await exchange(standing, protocolMessage("Q", "select 1\0"), 14);
      must(heard[0] === 81, "A session that stands hears something else");
      await untilTarget("one session is left", async () => await clientsOf(router) === 1);
      await untilTarget("nobody is left", async () => await clientsOf(balanced) === 0);
    },
    [Symbol.asyncDispose]: () => ending.disposeAsync(),
  };
}
