// The server side of the Raft transport, called without a network. Node 1 fetches a challenge from node 2, and then
// sends a request that is signed together with it. The signature is called a tag. A request opens a stream of messages,
// delivers one message, or starts a download.
//
// An incarnation identifies a node's data directory, and a boot ID its process. Unless a test says otherwise, the
// cluster is "c", the protocol version is 1, and node 2 has the host name "node2" and one download, "letters".

import { assert, assertEquals, assertRejects } from "@std/assert";
import { present, seededRandom, systemClock } from "../../base/mod.ts";
import { sampleMessage } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import { authenticatorOf, TEST_SECRET } from "../../tests/kits/raft/http/transport_kit.ts";
import type { Message } from "../core/mod.ts";
import { Authenticator, type AuthProof, removedContent, type SignedRequest } from "./auth.ts";
import { createKeyPair, type ListedMember, type MemberKeys, signWith } from "./member_keys.ts";
import { encodeFrame, type Frame, FRAME_HEADER_BYTES } from "./codec.ts";
import { PeerHandler, type PeerHandlerOptions } from "./handler.ts";
import {
  CHALLENGE_HEADER,
  CHALLENGE_PATH,
  DOWNLOAD_PATH,
  MESSAGE_PATH,
  type PeerContext,
  randomToken,
  readProof,
  REFUSAL_HEADER,
  type ServePeer,
  signedRequestHeaders,
  STREAM_PATH,
} from "./protocol.ts";
import { limitsFrom } from "./limits.ts";

const LIMITS = limitsFrom({ requestTimeoutMs: 50, maxServedRequests: 2 });
const LOCAL_CLIENT = { host: "127.0.0.1" };
const EMPTY_TAG: AuthProof = { mac: "", signature: "" };
/** How node 2 identifies itself in a response. */
const RESPONDER = { nodeId: 2, incarnation: 9, bootId: "b", content: null };
/** A caller for which node 2 has no capacity. */
const UNWELCOME_ID = 999;

function downloadRequestTo(node: TestNode, name: string): Promise<SignedRequest> {
  return requestTo(node, { method: "POST", path: DOWNLOAD_PATH + name });
}

/** Sends a request. By default it has the right tag. */
async function send(
  node: TestNode,
  request: SignedRequest,
  tag = node.authenticator.signRequest(request),
): Promise<Response> {
  const { method, path } = request;
  const body = method === "GET" ? null : request.body.slice();
  const headers = signedRequestHeaders(request, tag);
  return await node.handler(new Request(`http://node2${path}`, { method, headers, body }), LOCAL_CLIENT);
}

interface Outcome {
  readonly status: number;
  readonly refusal?: string;
}

/** Discards a response's body, and returns its status with the reason for a refusal. */
async function outcomeOf(response: Response): Promise<Outcome> {
  await response.body?.cancel();
  const { status } = response;
  const refusal = response.headers.get(REFUSAL_HEADER);
  return refusal === null ? { status } : { status, refusal };
}

Deno.test("PeerHandler opens a stream for an authenticated peer", async () => {
  const node = createNode();

  const response = await send(node, await requestTo(node));

  assertEquals(await outcomeOf(response), { status: 200 });
  assertEquals(node.streams, [1], "the peers that have a stream");
});

Deno.test("PeerHandler refuses a replayed request", async () => {
  const node = createNode();
  const request = await requestTo(node);
  await outcomeOf(await send(node, request));

  const replay = await send(node, request);

  assertEquals(await outcomeOf(replay), { status: 401, refusal: "stale_challenge" });
  assertEquals(node.streams, [1]);
});

const INVALID_REQUESTS: readonly (Outcome & { name: string; changes: Partial<SignedRequest> })[] = [
  { name: "for another cluster", changes: { clusterId: "d" }, status: 403, refusal: "foreign_cluster" },
  { name: "for another node", changes: { to: 3 }, status: 421, refusal: "wrong_node" },
  { name: "from its own ID", changes: { from: 2 }, status: 421, refusal: "wrong_node" },
  { name: "without a challenge", changes: { challenge: "" }, status: 401, refusal: "stale_challenge" },
  {
    name: "for a path below the stream's",
    changes: { path: `${STREAM_PATH}/side` },
    status: 400,
    refusal: "malformed",
  },
  { name: "for an unknown path", changes: { path: "/raft/v1/" }, status: 400, refusal: "malformed" },
  { name: "with another method", changes: { method: "PUT" }, status: 400, refusal: "malformed" },
  { name: "from an ID above 1000", changes: { from: 1001 }, status: 400, refusal: "malformed" },
  { name: "without a cluster ID", changes: { clusterId: "" }, status: 400, refusal: "malformed" },
  { name: "with an invalid nonce", changes: { nonce: "x" }, status: 400, refusal: "malformed" },
  { name: "with a negative incarnation", changes: { incarnation: -1 }, status: 400, refusal: "malformed" },
  {
    name: "from a peer that it has no capacity for",
    changes: { from: UNWELCOME_ID },
    status: 503,
    refusal: "unavailable",
  },
  { name: "of a newer protocol", changes: { version: 2 }, status: 400, refusal: "other_protocol" },
  { name: "of an older protocol", changes: { version: 0 }, status: 400, refusal: "other_protocol" },
];

for (const { name, changes, ...outcome } of INVALID_REQUESTS) {
  Deno.test(`PeerHandler refuses a stream request ${name}`, async () => {
    const node = createNode();

    const response = await send(node, await requestTo(node, changes));

    assertEquals(await outcomeOf(response), outcome);
    assertEquals(node.messages, []);
  });
}

Deno.test("PeerHandler refuses a caller that does not know the secret", async () => {
  const node = createNode();
  const request = await requestTo(node);
  const forgedTag = authenticatorOf(new TextEncoder().encode("other")).signRequest(request);

  const forged = await send(node, request, forgedTag);
  const unsigned = await send(node, request, EMPTY_TAG);

  assertEquals(await outcomeOf(forged), { status: 401, refusal: "wrong_secret" });
  assertEquals(await outcomeOf(unsigned), { status: 401, refusal: "wrong_secret" });
  assertEquals(node.streams, []);
});

async function fetchChallenge(host: string, headers: HeadersInit = {}): Promise<Response> {
  const request = new Request(`http://${host}${CHALLENGE_PATH}`, { headers });
  const response = await createNode().handler(request, LOCAL_CLIENT);
  await response.body?.cancel();
  return response;
}

for (const host of ["node2", "NODE2:7400", "10.0.0.2:7400", "[fd00::2]:7400"]) {
  Deno.test(`PeerHandler issues a challenge under its own name or an IP address: ${host}`, async () => {
    const { status, headers } = await fetchChallenge(host);

    assertEquals(status, 204);
    assert(headers.has(CHALLENGE_HEADER));
  });
}

for (const host of ["evil.example:7400", "10.0.0.2.evil.example"]) {
  Deno.test(`PeerHandler refuses a foreign host name, as in DNS rebinding: ${host}`, async () => {
    const { status, headers } = await fetchChallenge(host);

    assertEquals(status, 421);
    assertEquals(headers.get(CHALLENGE_HEADER), null);
  });
}

for (const { host, origin } of [{ host: "node2", origin: "http://node2" }, { host: "10.0.0.2", origin: "null" }]) {
  Deno.test(`PeerHandler refuses a request from a browser: Origin ${origin}`, async () => {
    const { status, headers } = await fetchChallenge(host, { origin });

    assertEquals(status, 400);
    assertEquals(headers.get(CHALLENGE_HEADER), null);
  });
}

function vote({ from, to }: { from: number; to: number }): Message {
  return sampleMessage(seededRandom(1), "vote", { from, to, maxDataBytes: 0 });
}

/** A request's body is a frame without its length. */
function bodyOf(frame: Frame): Uint8Array {
  return encodeFrame(frame).slice(FRAME_HEADER_BYTES);
}

Deno.test("PeerHandler delivers a message from the caller", async () => {
  const node = createNode();
  const message = vote({ from: 1, to: 2 });

  const response = await send(
    node,
    await requestTo(node, { method: "POST", path: MESSAGE_PATH, body: bodyOf(message) }),
  );

  assertEquals(await outcomeOf(response), { status: 200 });
  assertEquals(node.messages, [message]);
});

const INVALID_BODIES: readonly [string, Uint8Array][] = [
  ["a message from another node", bodyOf(vote({ from: 3, to: 2 }))],
  ["a message to another node", bodyOf(vote({ from: 1, to: 3 }))],
  ["a frame that is not a message", bodyOf({ kind: "ping", sentAtUs: 1 })],
  ["garbage", Uint8Array.of(99, 1, 2)],
  ["an empty body", new Uint8Array(0)],
  ["a body over maxRequestBytes", new Uint8Array(LIMITS.maxRequestBytes + 1)],
];

for (const [what, body] of INVALID_BODIES) {
  Deno.test(`PeerHandler does not deliver ${what}`, async () => {
    const node = createNode();

    const response = await send(node, await requestTo(node, { method: "POST", path: MESSAGE_PATH, body }));

    await response.body?.cancel();
    assertEquals(response.status, 400);
    assertEquals(node.messages, []);
  });
}

/** Posts a message whose body never ends, and returns the response's status. */
async function sendHangingBody(node: TestNode): Promise<number> {
  const method = "POST";
  // The challenge is never checked. It comes from another handler, so that fetching it does not count as a request.
  const headers = signedRequestHeaders(await requestTo(createNode(), { method, path: MESSAGE_PATH }), EMPTY_TAG);
  const request = new Request(`http://node2${MESSAGE_PATH}`, { method, headers, body: new ReadableStream() });
  const response = await node.handler(request, LOCAL_CLIENT);
  await response.body?.cancel();
  return response.status;
}

Deno.test("PeerHandler times out a body that never ends", async () => {
  // This takes LIMITS.requestTimeoutMs.
  const status = await sendHangingBody(createNode());

  assertEquals(status, 400);
});

Deno.test("PeerHandler refuses an address only while it has maxServedRequests in progress", async () => {
  const node = createNode();

  const statuses = await Promise.all([sendHangingBody(node), sendHangingBody(node), sendHangingBody(node)]);
  const laterStatus = await sendHangingBody(node);

  // maxServedRequests is 2. Status 400 means that a request was served, until it timed out.
  assertEquals(statuses, [400, 400, 503]);
  assertEquals(laterStatus, 400);
});

Deno.test("PeerHandler serves a member while another address has exhausted its request limit", async () => {
  const node = createNode();
  const hanging = Array.from({ length: LIMITS.maxServedRequests }, () => {
    const request = new Request("http://node2/", { method: "POST", body: new ReadableStream() });
    return node.handler(request, { host: "10.9.9.9" });
  });

  const response = await send(node, await requestTo(node));

  assertEquals(await outcomeOf(response), { status: 200 });
  await Promise.all(hanging);
});

Deno.test("PeerHandler serves a download in a signed response", async () => {
  const node = createNode();
  const request = await downloadRequestTo(node, "letters");

  const response = await send(node, request);

  // The download "letters" has the pieces "a" and "bc".
  assertEquals(await response.text(), "abc");
  assert(node.authenticator.verifyResponse(request, RESPONDER, readProof(response.headers)));
});

Deno.test("PeerHandler refuses an unknown download", async () => {
  const node = createNode();

  const response = await send(node, await downloadRequestTo(node, "other"));

  assertEquals(await outcomeOf(response), { status: 503, refusal: "unavailable" });
});

Deno.test("PeerHandler refuses an unsigned request for a download", async () => {
  const node = createNode();

  const response = await send(node, await downloadRequestTo(node, "letters"), EMPTY_TAG);

  assertEquals(await outcomeOf(response), { status: 401, refusal: "wrong_secret" });
});

interface OpenDownload {
  readonly reader: ReadableStreamDefaultReader<Uint8Array>;
  /** Resolves when the handler cancels the download's source. */
  readonly cancelled: Promise<void>;
  /** Changes what node 2's configuration says about node 1. */
  setMember(member: ListedMember | null): void;
}

/** Starts an endless download as a member, and reads its first chunk. */
async function openDownload(): Promise<OpenDownload> {
  let member: ListedMember | null = { incarnation: 5, key: "k" };
  const cancelled = Promise.withResolvers<void>();
  const source = new ReadableStream<Uint8Array<ArrayBuffer>>({
    pull: (controller) => controller.enqueue(new Uint8Array(1)),
    cancel: () => cancelled.resolve(),
  });
  const keys = { memberOf: () => member, ownIndex: () => 1 };
  const node = createNode({ keys, onDownload: () => Promise.resolve(source) });
  const response = await send(node, await downloadRequestTo(node, "backup"));
  const reader = present(response.body, "a body").getReader();
  assertEquals((await reader.read()).done, false);
  return { reader, cancelled: cancelled.promise, setMember: (next) => member = next };
}

Deno.test("PeerHandler ends the download of a member that is removed", async () => {
  const { reader, cancelled, setMember } = await openDownload();

  setMember(null);

  await assertRejects(() => reader.read(), Error, "was removed");
  await cancelled;
});

Deno.test("PeerHandler ends the download of a member that is replaced, even while nothing is read", async () => {
  const { reader, cancelled, setMember } = await openDownload();

  // The download began under incarnation 5.
  setMember({ incarnation: 6, key: "k" });

  await cancelled;
  await assertRejects(() => reader.read(), Error, "was removed");
});

const NODE_2_KEY = createKeyPair();

/** An authenticator that signs with node 2's key. Its configuration, at index 10, lists `member` under every ID. */
function authenticatorListing(member: ListedMember | null): Authenticator {
  const keys: MemberKeys = {
    memberOf: () => member,
    index: () => 10,
    ownIndex: () => 10,
    isCommitted: () => true,
    sign: (data) => signWith([NODE_2_KEY], data),
    onUnknownPeer: () => {},
  };
  return new Authenticator({ ...LIMITS, secret: () => TEST_SECRET, clock: systemClock(), keys });
}

Deno.test("PeerHandler's response to a removed member", async (t) => {
  // The caller claims to be in the configuration at index 5. Node 2's is newer, and does not list it.
  const node = createNode({ authenticator: authenticatorListing(null) });
  const request = await requestTo(node, { configurationIndex: 5 });
  const response = await send(node, request, EMPTY_TAG);
  const tag = readProof(response.headers);

  await t.step("says that it was removed", async () => {
    assertEquals(await outcomeOf(response), { status: 410, refusal: "removed" });
  });

  // A tag has two parts: a MAC made with the cluster's secret, and a signature made with the node's own key.
  await t.step("carries no MAC of the secret, as the caller is not authenticated", () => {
    assertEquals(tag.mac, "");
  });

  await t.step("is signed for the request's configuration index only", () => {
    const caller = authenticatorListing({ incarnation: RESPONDER.incarnation, key: NODE_2_KEY.publicKey });
    const isValidFor = (sent: SignedRequest): boolean =>
      caller.verifyResponse(sent, { ...RESPONDER, content: removedContent(sent) }, tag);

    assertEquals(isValidFor(request), true);
    // An attacker could lower a new member's index from 50 to 5, and relay the response to it.
    assertEquals(isValidFor({ ...request, configurationIndex: 50 }), false);
  });
});

interface TestNode {
  readonly handler: ServePeer;
  readonly authenticator: Authenticator;
  readonly messages: Message[];
  /** The peers for which a stream was opened. */
  readonly streams: number[];
}

function streamOf(pieces: string[]): ReadableStream<Uint8Array<ArrayBuffer>> {
  return ReadableStream.from(pieces.map((text) => new TextEncoder().encode(text)));
}

/** Creates the handler of node 2, whose host name is "node2". It serves one download, named "letters". */
function createNode(
  { authenticator = authenticatorOf(TEST_SECRET), keys = null, ...options }: Partial<
    PeerHandlerOptions & Pick<PeerContext, "authenticator" | "keys">
  > = {},
): TestNode {
  const messages: Message[] = [];
  const streams: number[] = [];
  const { serve: handler } = new PeerHandler({
    self: { clusterId: "c", nodeId: 2, incarnation: 9, bootId: "b" },
    versions: { min: 1, max: 1 },
    authenticator,
    keys,
    limits: LIMITS,
    clock: systemClock(),
    random: seededRandom(1),
  }, {
    names: ["node2"],
    isServing: () => true,
    peerOf: (id) =>
      id === UNWELCOME_ID ? null : {
        acceptStream: () => {
          streams.push(id);
          return new ReadableStream();
        },
        receive: (message) => messages.push(message),
      },
    onCall: (name, body) => Promise.resolve(new TextEncoder().encode(`${name} ${body.length}`)),
    onDownload: (name) => Promise.resolve(name === "letters" ? streamOf(["a", "bc"]) : null),
    ...options,
  });
  return { handler, authenticator, messages, streams };
}

/** Fetches a challenge, and returns node 1's request for a stream, with some fields changed. */
async function requestTo({ handler }: TestNode, changes: Partial<SignedRequest> = {}): Promise<SignedRequest> {
  const url = `http://node2${CHALLENGE_PATH}`;
  const response = await handler(new Request(url), LOCAL_CLIENT);
  return {
    method: "GET",
    path: STREAM_PATH,
    clusterId: "c",
    from: 1,
    incarnation: 5,
    bootId: randomToken(),
    to: 2,
    nonce: randomToken(),
    challenge: response.headers.get(CHALLENGE_HEADER) ?? "",
    version: 1,
    configurationIndex: 0,
    body: new Uint8Array(0),
    ...changes,
  };
}
