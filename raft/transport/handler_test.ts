import { assert, assertEquals, assertRejects } from "@std/assert";
import { seededRandom, systemClock } from "../../base/mod.ts";
import { sampleMessage } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import { authenticatorOf, TEST_SECRET } from "../../tests/kits/raft/http/transport_kit.ts";
import type { Message } from "../core/mod.ts";
import { Authenticator, type AuthProof, removedContent, type SignedRequest } from "./auth.ts";
import { createKeyPair, type ListedMember, type MemberKeys, signWith } from "./member_keys.ts";
import { encodeFrame, FRAME_HEADER_BYTES } from "./codec.ts";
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

interface Fixture {
  readonly handler: ServePeer;
  readonly authenticator: Authenticator;
  readonly messages: Message[];
  readonly opened: number[];
}

function feedOf(pieces: string[]): ReadableStream<Uint8Array<ArrayBuffer>> {
  return ReadableStream.from(pieces.map((text) => new TextEncoder().encode(text)));
}

/** The handler of node 2. It accepts every peer except 999, and serves one download, named "much". */
function fixture(
  authenticator = authenticatorOf(TEST_SECRET),
  { keys = null, ...more }: Partial<PeerHandlerOptions & Pick<PeerContext, "keys">> = {},
): Fixture {
  const messages: Message[] = [];
  const opened: number[] = [];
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
      id === 999 ? null : {
        acceptStream: () => {
          opened.push(id);
          return new ReadableStream();
        },
        receive: (message) => messages.push(message),
      },
    onCall: (name, body) => Promise.resolve(new TextEncoder().encode(`${name} ${body.length}`)),
    onDownload: (name) => Promise.resolve(name === "much" ? feedOf(["a", "bc"]) : null),
    ...more,
  });
  return { handler, authenticator, messages, opened };
}

/** Fetches a challenge, and returns node 1's request for a stream, with some fields changed. */
async function requestTo({ handler }: Fixture, changes: Partial<SignedRequest> = {}): Promise<SignedRequest> {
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

/** Sends a request, and returns the status and the reason for a refusal. */
async function send(
  { handler }: Fixture,
  signedRequest: SignedRequest,
  tag: AuthProof,
): Promise<[number, string | null]> {
  const request = new Request(`http://node2${signedRequest.path}`, {
    method: signedRequest.method,
    headers: signedRequestHeaders(signedRequest, tag),
    ...(signedRequest.method === "GET" ? {} : { body: signedRequest.body.slice() }),
  });
  const response = await handler(request, LOCAL_CLIENT);
  const answer = response.headers.get(REFUSAL_HEADER);
  await response.body?.cancel();
  return [response.status, answer];
}

function vote(from: number, to: number): Uint8Array {
  const options = { from, to, maxDataBytes: 0 };
  const message = sampleMessage(seededRandom(1), "vote", options);
  return encodeFrame(message).slice(FRAME_HEADER_BYTES);
}

Deno.test("PeerHandler opens a stream for an authenticated peer, and rejects a replay", async () => {
  const node = fixture();
  const signedRequest = await requestTo(node);
  const tag = node.authenticator.signRequest(signedRequest);

  assertEquals(await send(node, signedRequest, tag), [200, null]);
  assertEquals(await send(node, signedRequest, tag), [401, "stale_challenge"]);
  assertEquals(node.opened, [1]);
});

Deno.test("PeerHandler rejects invalid stream requests with a reason", async (t) => {
  const cases: [what: string, changes: Partial<SignedRequest>, status: number, reason: string][] = [
    ["another cluster", { clusterId: "d" }, 403, "foreign_cluster"],
    ["another node", { to: 3 }, 421, "wrong_node"],
    ["its own id", { from: 2 }, 421, "wrong_node"],
    ["no challenge", { challenge: "" }, 401, "stale_challenge"],
    ["a path below the stream's", { path: `${STREAM_PATH}/side` }, 400, "malformed"],
    ["an unknown path", { path: "/raft/v1/" }, 400, "malformed"],
    ["another method", { method: "PUT" }, 400, "malformed"],
    ["a node id beyond 1000", { from: 1001 }, 400, "malformed"],
    ["no cluster", { clusterId: "" }, 400, "malformed"],
    ["no nonce", { nonce: "x" }, 400, "malformed"],
    ["an incarnation that is no number", { incarnation: -1 }, 400, "malformed"],
    ["an unknown peer too many", { from: 999 }, 503, "unavailable"],
    ["a newer protocol", { version: 2 }, 400, "other_protocol"],
    ["an older protocol", { version: 0 }, 400, "other_protocol"],
  ];
  for (const [what, changes, status, reason] of cases) {
    await t.step(what, async () => {
      const node = fixture();
      const signedRequest = await requestTo(node, changes);
      const tag = node.authenticator.signRequest(signedRequest);

      assertEquals(await send(node, signedRequest, tag), [status, reason]);
      assertEquals(node.messages, []);
    });
  }
});

Deno.test("PeerHandler refuses a caller that does not know the secret", async () => {
  const node = fixture();
  const signedRequest = await requestTo(node);
  const forged = authenticatorOf(new TextEncoder().encode("other")).signRequest(signedRequest);

  for (const tag of [forged, EMPTY_TAG]) {
    assertEquals(await send(node, signedRequest, tag), [401, "wrong_secret"]);
  }
  assertEquals(node.opened, []);
});

Deno.test("PeerHandler rejects browser requests, even with DNS rebinding", async (t) => {
  const cases: [what: string, host: string, headers: Record<string, string>, status: number][] = [
    ["its name", "node2", {}, 204],
    ["its name in capitals", "NODE2:7400", {}, 204],
    ["an IPv4 address", "10.0.0.2:7400", {}, 204],
    ["an IPv6 address", "[fd00::2]:7400", {}, 204],
    ["a name of somebody else", "evil.example:7400", {}, 421],
    ["a name that begins as an address", "10.0.0.2.evil.example", {}, 421],
    ["a page of the same name", "node2", { origin: "http://node2" }, 400],
    ["a page without a name", "10.0.0.2", { origin: "null" }, 400],
  ];
  for (const [what, host, headers, status] of cases) {
    await t.step(what, async () => {
      const request = new Request(`http://${host}${CHALLENGE_PATH}`, { headers });
      const response = await fixture().handler(request, LOCAL_CLIENT);

      await response.body?.cancel();

      assertEquals(response.status, status);
      assertEquals(response.headers.has(CHALLENGE_HEADER), status === 204);
    });
  }
});

Deno.test("PeerHandler accepts a message only from the sender that it names, and no other body", async (t) => {
  const cases: [string, Uint8Array, number][] = [
    ["a message of the caller", vote(1, 2), 200],
    ["a message of another node", vote(3, 2), 400],
    ["a message to another node", vote(1, 3), 400],
    ["a ping", encodeFrame({ kind: "ping", sentAtUs: 1 }).slice(FRAME_HEADER_BYTES), 400],
    ["noise", Uint8Array.of(99, 1, 2), 400],
    ["nothing", new Uint8Array(0), 400],
    ["too much", new Uint8Array(1001), 400],
  ];
  for (const [what, body, status] of cases) {
    await t.step(what, async () => {
      const node = fixture();
      const fields = { method: "POST", path: MESSAGE_PATH, body };
      const signedRequest = await requestTo(node, fields);
      const tag = node.authenticator.signRequest(signedRequest);
      const [actualStatus] = await send(node, signedRequest, tag);

      assertEquals(actualStatus, status);
      assertEquals(node.messages.length, status === 200 ? 1 : 0);
    });
  }
});

Deno.test("PeerHandler times out a hanging body, and limits concurrent requests", async () => {
  const node = fixture();
  const signedRequest = await requestTo(node, { method: "POST", path: MESSAGE_PATH });
  const hanging = (): Promise<Response> => {
    const request = new Request(`http://node2${MESSAGE_PATH}`, {
      method: "POST",
      headers: signedRequestHeaders(signedRequest, EMPTY_TAG),
      body: new ReadableStream(),
    });
    return Promise.resolve(node.handler(request, LOCAL_CLIENT));
  };
  const responses = await Promise.all([hanging(), hanging(), hanging()]);
  const statuses = responses.map((answer) => answer.status);
  assertEquals(statuses, [400, 400, 503]);

  for (const answer of responses) await answer.body?.cancel();
  assert((await hanging().then((answer) => answer.status)) === 400);
});

Deno.test("PeerHandler serves a download to an authenticated peer, and authenticates itself", async () => {
  const node = fixture();
  const send = async (path: string, tag?: AuthProof): Promise<Response> => {
    const signedRequest = await requestTo(node, { method: "POST", path });
    const headers = signedRequestHeaders(signedRequest, tag ?? node.authenticator.signRequest(signedRequest));
    const request = new Request(`http://node2${path}`, { method: "POST", headers });
    const response = await node.handler(request, LOCAL_CLIENT);
    const responder = { nodeId: 2, incarnation: 9, bootId: "b", content: null };
    const answer = readProof(response.headers);
    if (response.ok) {
      assert(node.authenticator.verifyResponse(signedRequest, responder, answer));
    }
    return response;
  };

  assertEquals(await (await send(`${DOWNLOAD_PATH}much`)).text(), "abc");
  const rejected = [
    { path: `${DOWNLOAD_PATH}other`, tag: undefined, status: 503 },
    { path: `${DOWNLOAD_PATH}much`, tag: EMPTY_TAG, status: 401 },
  ];
  for (const { path, tag, status } of rejected) {
    const response = await send(path, tag);
    await response.body?.cancel();
    assertEquals(response.status, status);
  }
});

Deno.test("a 'removed' response carries no MAC of the secret, and its signature fits only that request", async () => {
  const pair = createKeyPair();
  const keys: MemberKeys = {
    memberOf: () => null,
    index: () => 10,
    ownIndex: () => 10,
    isCommitted: () => true,
    sign: (data) => signWith([pair], data),
    onUnknownPeer: () => {},
  };
  const rest = { ...LIMITS, secret: () => TEST_SECRET, clock: systemClock() };
  const node = fixture(new Authenticator({ ...rest, keys }));
  const signedRequest = await requestTo(node, { configurationIndex: 5 });
  const { status, headers } = await node.handler(
    new Request(`http://node2${signedRequest.path}`, { headers: signedRequestHeaders(signedRequest, EMPTY_TAG) }),
    LOCAL_CLIENT,
  );
  assertEquals([status, headers.get(REFUSAL_HEADER)], [410, "removed"]);
  const tag = readProof(headers);
  assertEquals(tag.mac, "");

  // An attacker could lower a new member's configuration index from 50 to 5, and relay the response to it.
  const listed = { incarnation: 9, key: pair.publicKey };
  const member = new Authenticator({ ...rest, keys: { ...keys, memberOf: () => listed } });
  const isVerified = (fields: SignedRequest): boolean =>
    member.verifyResponse(fields, { nodeId: 2, incarnation: 9, bootId: "b", content: removedContent(fields) }, tag);
  assertEquals(isVerified(signedRequest), true);
  assertEquals(isVerified({ ...signedRequest, configurationIndex: 50 }), false);
});

Deno.test("PeerHandler serves a member while another address has exhausted its request limit", async () => {
  const node = fixture();
  const remote = { host: "10.9.9.9" };
  const held = Array.from({ length: LIMITS.maxServedRequests }, () => {
    const init = { method: "POST", body: new ReadableStream() };
    return node.handler(new Request("http://node2/", init), remote);
  });
  const signedRequest = await requestTo(node);
  const answer = await send(node, signedRequest, node.authenticator.signRequest(signedRequest));

  await Promise.all(held);

  assertEquals(answer, [200, null]);
});

for (const [what, later] of [["removed", null], ["replaced", { incarnation: 6, key: "k" }]] as const) {
  Deno.test(`PeerHandler ends the open download of a member that is ${what}`, async () => {
    let listed: ListedMember | null = { incarnation: 5, key: "k" };
    const cancelled = Promise.withResolvers<void>();
    const feed = new ReadableStream<Uint8Array<ArrayBuffer>>({
      pull: (controller) => controller.enqueue(new Uint8Array(1)),
      cancel: () => cancelled.resolve(),
    });
    const node = fixture(undefined, {
      keys: { memberOf: () => listed, ownIndex: () => 1 },
      onDownload: () => Promise.resolve(feed),
    });
    const [method, path] = ["POST", `${DOWNLOAD_PATH}backup`];
    const signedRequest = await requestTo(node, { method, path });
    const headers = signedRequestHeaders(signedRequest, node.authenticator.signRequest(signedRequest));
    const request = new Request(`http://node2${path}`, { method, headers });
    const reader = (await node.handler(request, LOCAL_CLIENT)).body?.getReader();
    assert(reader);
    assertEquals((await reader.read()).done, false);

    listed = later;

    // The source also ends while nobody reads.
    if (what === "replaced") await cancelled.promise;
    await assertRejects(() => reader.read(), Error, "was removed");
    await cancelled.promise;
  });
}
