// Authentication with member keys, in which node 1 calls node 2. The Raft configuration lists each member's public key
// and incarnation, which identifies its data directory. A listed member must sign with its key. The shared secret only
// identifies a "newcomer", which may ask to join.
//
// A request states the index of the latest configuration that lists the caller, or 0 if none does. Unless a test says
// otherwise, both nodes have a committed configuration at index 10 that lists them both.

import { assertEquals } from "@std/assert";
import { systemClock } from "../../base/mod.ts";
import { Authenticator, type SignedRequest } from "./auth.ts";
import { createKeyPair, type KeyPair, type ListedMember, type MemberKeys, signWith } from "./member_keys.ts";

const KEY_1 = createKeyPair();
const KEY_2 = createKeyPair();
const OTHER_KEY = createKeyPair();
const MEMBERS = { 1: { incarnation: 11, key: KEY_1.publicKey }, 2: { incarnation: 22, key: KEY_2.publicKey } };
const RESPONDER = { nodeId: 2, incarnation: 22, bootId: "b2", content: null };

interface NodeOptions {
  /** The keys that the node signs with. It has two during a rotation. */
  readonly keys?: readonly KeyPair[];
  /** The default is the cluster's secret, "s". */
  readonly secret?: string;
  /** The node's latest configuration. */
  readonly members?: Readonly<Record<number, ListedMember>>;
  readonly index?: number;
  readonly isCommitted?: boolean;
}

interface RequestCase {
  readonly name: string;
  /** How node 1 differs from a member that signs with its key. */
  readonly caller?: NodeOptions;
  /** How node 2 differs from one that lists node 1 with `KEY_1` and incarnation 11. */
  readonly server?: NodeOptions;
  /** How the request differs from one with incarnation 11 and configuration index 10. */
  readonly request?: Partial<SignedRequest>;
  readonly verdict: string;
  /** How often the server reports a peer that its configuration may be too old for. The default is never. */
  readonly unknownPeers?: number;
}

const REQUEST_CASES: readonly RequestCase[] = [
  { name: "accepts a member's key", verdict: "member" },
  { name: "ignores a member's secret", caller: { secret: "wrong" }, verdict: "member" },
  { name: "accepts a member that also has a newer key", caller: { keys: [OTHER_KEY, KEY_1] }, verdict: "member" },
  { name: "refuses a member's ID with only the secret", caller: { keys: [] }, verdict: "wrong_key" },
  { name: "refuses a member's ID with another key", caller: { keys: [OTHER_KEY] }, verdict: "wrong_key" },
  {
    name: "does not fall back to the secret for a member whose listed key is invalid",
    caller: { keys: [] },
    server: { members: { 1: { incarnation: 11, key: "" } } },
    request: { configurationIndex: 0 },
    verdict: "wrong_key",
  },
  { name: "recognizes a member that is no longer listed as removed", server: { members: {} }, verdict: "removed" },
  {
    name: "recognizes a member that a later incarnation has replaced as removed",
    server: { members: { 1: { incarnation: 12, key: OTHER_KEY.publicKey } } },
    verdict: "removed",
  },
  {
    name: "does not call a member removed before the removal is committed",
    server: { members: {}, isCommitted: false },
    verdict: "unknown_member",
    unknownPeers: 1,
  },
  {
    name: "does not call a member removed if its configuration is newer than the server's",
    server: { members: {}, index: 9 },
    verdict: "unknown_member",
    unknownPeers: 1,
  },
  {
    name: "takes a member for a newcomer while the server has no configuration",
    server: { members: {}, index: 0 },
    verdict: "newcomer",
  },
  {
    name: "accepts a newcomer that knows the secret",
    server: { members: {} },
    request: { configurationIndex: 0 },
    verdict: "newcomer",
  },
  {
    name: "takes a member that lost its disk for a newcomer",
    caller: { keys: [OTHER_KEY] },
    request: { incarnation: 12, configurationIndex: 0 },
    verdict: "newcomer",
  },
  {
    name: "refuses a newcomer with another secret",
    caller: { keys: [], secret: "wrong" },
    server: { members: {} },
    request: { configurationIndex: 0 },
    verdict: "wrong_secret",
  },
];

for (const { name, verdict, unknownPeers = 0, ...setup } of REQUEST_CASES) {
  Deno.test(`verifyRequest() ${name}`, () => {
    const caller = createNode({ keys: [KEY_1], ...setup.caller });
    const server = createNode({ keys: [KEY_2], ...setup.server });
    const request = requestFor(server.auth, setup.request);

    const actual = server.auth.verifyRequest(request, caller.auth.signRequest(request));

    assertEquals(actual, verdict);
    assertEquals(server.unknownPeers(), unknownPeers);
  });
}

Deno.test("verifyRequest() refuses a member's request that was altered after signing", () => {
  const caller = createNode({ keys: [KEY_1] });
  const server = createNode({ keys: [KEY_2] });
  const request = requestFor(server.auth, { version: 2, configurationIndex: 10 });
  const tag = caller.auth.signRequest(request);

  assertEquals(server.auth.verifyRequest({ ...request, version: 1 }, tag), "wrong_key");
  assertEquals(server.auth.verifyRequest({ ...request, configurationIndex: 9 }, tag), "wrong_key");
});

/** Lets node 2 sign a response with these keys, and returns whether the caller accepts it. */
function acceptsResponse(caller: Authenticator, keys: readonly KeyPair[], responder = RESPONDER): boolean {
  const server = createNode({ keys }).auth;
  const request = requestFor(server);
  return caller.verifyResponse(request, responder, server.signResponse(request, responder));
}

for (
  const { name, keys } of [
    { name: "a member's key", keys: [KEY_2] },
    { name: "a member that also has a newer key", keys: [OTHER_KEY, KEY_2] },
  ]
) {
  Deno.test(`verifyResponse() accepts ${name}`, () => {
    const caller = createNode({ keys: [KEY_1] });

    assertEquals(acceptsResponse(caller.auth, keys), true);
    assertEquals(caller.unknownPeers(), 0);
  });
}

for (
  const { name, keys, responder } of [
    { name: "another key", keys: [OTHER_KEY] },
    { name: "another incarnation", keys: [KEY_2], responder: { ...RESPONDER, incarnation: RESPONDER.incarnation + 1 } },
    { name: "only the secret", keys: [] },
  ]
) {
  Deno.test(`verifyResponse() treats a member with ${name} as an unknown peer`, () => {
    const caller = createNode({ keys: [KEY_1] });

    assertEquals(acceptsResponse(caller.auth, keys, responder), false);
    assertEquals(caller.unknownPeers(), 1);
  });
}

Deno.test("verifyResponse() falls back to the secret on a node that knows no members yet", () => {
  const newcomer = createNode({ members: {}, keys: [KEY_1] });

  assertEquals(acceptsResponse(newcomer.auth, [KEY_2]), true);
});

/** An authenticator. `unknownPeers()` counts its reports of a peer that may be newer than its configuration. */
function createNode(options: NodeOptions): { readonly auth: Authenticator; readonly unknownPeers: () => number } {
  const { keys = [], secret = "s", index = 10, isCommitted = true } = options;
  const members: NodeOptions["members"] = options.members ?? MEMBERS;
  let unknownPeers = 0;
  const memberKeys: MemberKeys = {
    memberOf: (id) => members[id] ?? null,
    index: () => index,
    ownIndex: () => index,
    isCommitted: () => isCommitted,
    sign: (data) => signWith(keys, data),
    onUnknownPeer: () => unknownPeers += 1,
  };
  const auth = new Authenticator({
    secret: () => new TextEncoder().encode(secret),
    keys: memberKeys,
    clock: systemClock(),
    challengeMs: 60_000,
    maxUsedChallenges: 10,
  });
  return { auth, unknownPeers: () => unknownPeers };
}

/** Node 1's request, with a challenge from `server`. */
function requestFor(server: Authenticator, changes: Partial<SignedRequest> = {}): SignedRequest {
  return {
    method: "GET",
    path: "/raft/v1/stream",
    clusterId: "c",
    from: 1,
    incarnation: MEMBERS[1].incarnation,
    bootId: "b1",
    to: 2,
    nonce: "n1",
    challenge: server.challenge(),
    version: 2,
    configurationIndex: 10,
    body: new Uint8Array(0),
    ...changes,
  };
}
