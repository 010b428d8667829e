import {
  encodeJson,
  FormatError,
  formatHostPort,
  present,
  type Random,
  randomBelow,
  seededRandom,
  systemClock,
} from "../../base/mod.ts";
import { RaftError, type RaftServer } from "../../raft/mod.ts";
import { encodeFrame, type Frame, FRAME_HEADER_BYTES, FrameDecoder } from "../../raft/transport/codec.ts";
import {
  Authenticator,
  CALL_PATH,
  CHALLENGE_HEADER,
  CHALLENGE_PATH,
  createHttpTransport,
  DEFAULT_LIMITS,
  DOWNLOAD_PATH,
  type HttpTransport,
  MESSAGE_PATH,
  PROOF_HEADER,
  signedRequestOf,
  STREAM_PATH,
} from "../../raft/transport/mod.ts";
import type { HttpListenerStats } from "../../server/platform/http/connection_table.ts";
import type { LocalNode } from "../../server/platform/local_node.ts";
import { createPeerDialer } from "../../server/platform/peers/dialer.ts";
import { MESSAGE_KINDS, sampleMessage } from "../kits/raft/http/sample_messages_kit.ts";
import {
  fuzzInputOf,
  type FuzzRequest,
  parseFuzzRequest,
  readFuzzResponse,
  requestOf,
  sendFuzzRequest,
} from "./http.ts";
import { openMemoryNode } from "./memory_node.ts";
import { draw, fuzzBytes, join, jsonOf, mutate, mutateValue, oneIn, runOf } from "./mutate.ts";
import { cutsOf } from "./raw.ts";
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

const HOST = "127.0.0.1";
const CLUSTER = "fuzz";
const SECRET = fuzzBytes("what all members know");
const MAX_ANSWER_BYTES = 200_000;
/** Placeholders for values that are known only when the request is sent. */
const CHALLENGE = "{{challenge}}";
const PROOF = "{{proof}}";
const TOKEN = "0123456789abcdef0123456789abcdef";
/** The maximum ratio of a decoder's buffer size to the bytes received. */
const MAX_ROOM_RATIO = 4;

function frame(random: Random): Frame {
  switch (randomBelow(random, 12)) {
    case 0:
      return { kind: "ping", sentAtUs: randomBelow(random, 1e9) };
    case 1:
      return { kind: "note", data: fuzzBytes("a note") };
    default: {
      const kind = draw(random, MESSAGE_KINDS) ?? "vote";
      const options = { from: 3, to: 1, maxDataBytes: 100 };
      return sampleMessage(random, kind, options);
    }
  }
}

function frames(random: Random): Bytes {
  const many = Array.from({ length: 1 + randomBelow(random, 3) }, () => {
    const bytes = encodeFrame(frame(random)).slice();
    if (!oneIn(random, 2)) return bytes;
    // Correct the length, so that the decoder parses the mutated content.
    const content = mutate(random, bytes.slice(FRAME_HEADER_BYTES));
    const header = new Uint8Array(FRAME_HEADER_BYTES);
    new DataView(header.buffer).setUint32(0, content.length);
    return join(header, content);
  });
  return oneIn(random, 4) ? mutate(random, join(...many)) : join(...many);
}

/** Decodes chunks and returns the frame types as text. */
function decoded(pieces: readonly Uint8Array[]): string {
  const decoder = new FrameDecoder(DEFAULT_LIMITS.maxFrameBytes);
  const kinds: string[] = [];
  let size = 0;
  try {
    for (const piece of pieces) {
      size += piece.length;
      for (const { kind } of decoder.decode(piece)) kinds.push(kind);
      const room = decoder.heldBytes;
      const mayHave = MAX_ROOM_RATIO * size;
      must(room <= mayHave, `${room} bytes are held for ${size} that came`);
    }
    return kinds.join(" ");
  } catch (error) {
    if (!(error instanceof FormatError)) throw error;
    return "no frames";
  }
}

/**
 * Checks that chunking does not change the result. Frames before an invalid frame are ignored, because their delivery
 * does depend on the chunks.
 */
function takeFrames(input: Bytes): void {
  const whole = decoded([input]);
  const pieces = decoded(cutsOf(input));
  must(whole === pieces, `In pieces it is ${pieces}, and ${whole} as a whole`);
}

function body(random: Random, target: string): Bytes {
  if (target === MESSAGE_PATH) {
    const content = encodeFrame(frame(random)).slice(FRAME_HEADER_BYTES);
    return oneIn(random, 2) ? mutate(random, content) : content;
  }
  if (!target.startsWith(CALL_PATH)) return new Uint8Array();
  const key = "k".repeat(43);
  const order = draw(random, [
    { kind: "join", id: 2, incarnation: 3, key, address: "127.0.0.1:9" },
    { kind: "add", id: 2, incarnation: 3, key, address: "a:1", role: "voter", expectedIndex: null },
    { kind: "remove", id: 1, force: true },
    { kind: "promote", id: 2 },
    { kind: "transfer", target: 2 },
  ]);
  return jsonOf(random, mutateValue(random, { request: order, mayForward: oneIn(random, 2) }));
}

const TARGETS = [
  MESSAGE_PATH,
  STREAM_PATH,
  `${CALL_PATH}membership`,
  `${CALL_PATH}bootstrap`,
  `${CALL_PATH}sync_waiters`,
  `${DOWNLOAD_PATH}backup`,
  CHALLENGE_PATH,
];

function asked(random: Random, proof: string): FuzzRequest {
  const target = draw(random, TARGETS) ?? CHALLENGE_PATH;
  const isGet = target.startsWith(STREAM_PATH) || target === CHALLENGE_PATH;
  return {
    method: isGet ? "GET" : "POST",
    target,
    headers: [
      ["host", `${HOST}:7400`],
      ["raft-cluster", CLUSTER],
      ["raft-from", `${3 + randomBelow(random, 5)}`],
      ["raft-incarnation", "3"],
      ["raft-boot", TOKEN],
      ["raft-to", "1"],
      ["raft-nonce", TOKEN],
      ["raft-version", `${1 - Number(oneIn(random, 10))}`],
      [CHALLENGE_HEADER, CHALLENGE],
      [PROOF_HEADER, proof],
    ],
    body: body(random, target),
  };
}

const strange = (random: Random): Bytes => fuzzInputOf(random, asked(random, draw(random, ["", TOKEN, TOKEN + TOKEN])));
const proved = (random: Random): Bytes => fuzzInputOf(random, asked(random, PROOF));

/** A node's transport, with counters of what it received. */
interface Peer {
  readonly transport: HttpTransport;
  readonly seen: { messages: number; calls: number; feeds: number };
  /** The number of messages from the well-behaved peer. */
  readonly heard: { friend: number };
  /** Returns the number of connections to the peer port. */
  readonly connections: () => number;
}

async function startPeer(nodeId: number, { peers }: LocalNode): Promise<Peer> {
  const seen = { messages: 0, calls: 0, feeds: 0 };
  const heard = { friend: 0 };
  const front: { stats: () => HttpListenerStats | null } = { stats: () => null };
  const transport = createHttpTransport({
    nodeId,
    incarnation: nodeId,
    clusterId: CLUSTER,
    secret: SECRET,
    listen: { host: HOST, port: 0 },
    wire: createPeerDialer({
      clock: systemClock(),
      tls: null,
      onTlsFailure: () => {},
      onListening: (stats) => front.stats = stats,
    }),
    onCall: async (name, body, caller) => {
      seen.calls += 1;
      return encodeJson(await peers.serveCall(name, body, caller));
    },
    onDownload: () => {
      seen.feeds += 1;
      return Promise.resolve(ReadableStream.from([fuzzBytes("a copy")]));
    },
  });
  await transport.start({
    message: ({ from }) => {
      if (from === 2) heard.friend += 1;
      else seen.messages += 1;
    },
    gone: () => {},
    present: () => {},
  });
  return { transport, seen, heard, connections: () => front.stats()?.connections ?? 0 };
}

/** Changes a server so that membership requests are parsed but then refused. */
function steady(raft: RaftServer): RaftServer {
  const refuse = (): Promise<never> => Promise.reject(new RaftError("membership", "It stays alone"));
  return Object.assign(raft, {
    addMember: refuse,
    removeMember: refuse,
    moveMember: refuse,
    promoteMember: refuse,
    transferLeadership: refuse,
  });
}

const AUTHENTICATOR = new Authenticator({ ...DEFAULT_LIMITS, secret: () => SECRET, keys: null, clock: systemClock() });

/** Passes a request to the handler, after replacing the placeholders with a fresh challenge and a valid proof. */
async function ask({ handler }: HttpTransport, input: Bytes): Promise<void> {
  const parsed = parseFuzzRequest(input);
  if (!parsed) return;
  const info = { host: HOST };
  const abort = new AbortController();
  const { headers } = parsed;
  if (headers.get(CHALLENGE_HEADER) === CHALLENGE) {
    const url = new URL(CHALLENGE_PATH, parsed.url);
    const issued = (await handler(new Request(url), info)).headers;
    headers.set(CHALLENGE_HEADER, issued.get(CHALLENGE_HEADER) ?? "");
  }
  const request = requestOf(parsed, abort.signal);
  if (!request) return;
  if (headers.get(PROOF_HEADER) === PROOF) {
    const claim = signedRequestOf(request, request.body ? parsed.body : new Uint8Array());
    if (claim) {
      request.headers.set(PROOF_HEADER, AUTHENTICATOR.signRequest(claim).mac);
    }
  }
  const response = await inTime(request.url, Promise.resolve(handler(request, info)));
  const { status } = response;
  must(status < 500 || status === 503, `${request.url} is answered with ${status}`);
  const isStream = response.headers.get("content-type") === "application/octet-stream";
  await inTime(request.url, readFuzzResponse(response, maxResponseBytesFor(MAX_ANSWER_BYTES, input), isStream));
  abort.abort();
}

/** Generates request heads. Some have a long run before an illegal character, to expose regex backtracking. */
function head(random: Random): Bytes {
  if (!oneIn(random, 30)) return strange(random);
  const value = `${runOf(random)}${draw(random, ["\x01", "a", "\x7f\x80"])}`;
  return fuzzBytes(`GET /a HTTP/1.1\r\nhost: a\r\nx:${value}\r\n\r\n`);
}

/** The peer port target: frames, and signed and unsigned requests. */
export async function openPeers(): Promise<FuzzTarget> {
  await using stack = new AsyncDisposableStack();
  const node = stack.use(await openMemoryNode());
  const local = Object.assign(node.context.node, { raft: steady(node.context.node.raft) });
  const victim = await startPeer(1, local);
  stack.defer(() => victim.transport.stop());
  const friend = await startPeer(2, local);
  stack.defer(() => friend.transport.stop());
  const addressOf = ({ transport }: Peer): string => {
    return formatHostPort(present(transport.address(), "an address"));
  };
  victim.transport.setPeers(new Map([[2, addressOf(friend)]]));
  friend.transport.setPeers(new Map([[1, addressOf(victim)]]));
  const port = victim.transport.address()?.port ?? 0;
  const ending = stack.move();
  const vote = sampleMessage(seededRandom(1), "vote", { from: 2, to: 1, maxDataBytes: 1 });
  const { seen, heard } = victim;
  const byRequest: FuzzVector["take"] = (input) => ask(victim.transport, input);
  return {
    ways: [
      fuzzVector("frames", 35, { make: frames, take: takeFrames }),
      fuzzVector("requests without a proof", 15, { make: strange, take: byRequest }),
      fuzzVector("requests with a proof", 15, { make: proved, take: byRequest, mayChange: true }),
      fuzzVector("unauthenticated connections", 2, {
        make: head,
        take: (input) => sendFuzzRequest(port, input, MAX_ANSWER_BYTES),
      }),
    ],
    state: () => `${JSON.stringify(seen)} ${node.state()}`,
    examine: async () => {
      const before = heard.friend;
      await untilTarget("a peer is heard", () => {
        friend.transport.send(vote);
        return heard.friend > before;
      });
      // The well-behaved peer may keep two connections: its stream and one for requests.
      await untilTarget("unauthenticated clients have gone", () => victim.connections() <= 2);
    },
    [Symbol.asyncDispose]: () => ending.disposeAsync(),
  };
}
