// Authentication with member keys. Node 1 (incarnation 11, key ONE) calls node 2 (incarnation 22, key TWO).

import { assert, assertEquals } from "@std/assert";
import { systemClock } from "../../base/mod.ts";
import { Authenticator, type SignedRequest } from "./auth.ts";
import { createKeyPair, type KeyPair, type ListedMember, type MemberKeys, signWith } from "./member_keys.ts";

const [ONE, TWO, OTHER] = [createKeyPair(), createKeyPair(), createKeyPair()];
const listed = (incarnation: number, pair: KeyPair): ListedMember => ({ incarnation, key: pair.publicKey });

interface Endpoint {
  readonly members: Readonly<Record<number, ListedMember>>;
  readonly pairs?: readonly KeyPair[];
  readonly index?: number;
  readonly isCommitted?: boolean;
  readonly secret?: string;
}

/** One node's authenticator, and how often it met an unknown peer. */
function createEndpoint(
  { members, pairs = [], index = 10, isCommitted = true, secret = "s" }: Endpoint,
): { readonly auth: Authenticator; readonly unknownPeers: () => number } {
  let unknownPeers = 0;
  const keys: MemberKeys = {
    memberOf: (id) => members[id] ?? null,
    index: () => index,
    ownIndex: () => index,
    isCommitted: () => isCommitted,
    sign: (data) => signWith(pairs, data),
    onUnknownPeer: () => unknownPeers += 1,
  };
  const auth = new Authenticator({
    secret: () => new TextEncoder().encode(secret),
    keys,
    clock: systemClock(),
    challengeMs: 60_000,
    maxUsedChallenges: 10,
  });
  return { auth, unknownPeers: () => unknownPeers };
}

const BOTH = { 1: listed(11, ONE), 2: listed(22, TWO) };

/** Node 1 calls node 2, which lists it as a member unless `server` overrides that. */
const CASES: readonly [
  what: string,
  caller: Omit<Endpoint, "members">,
  server: Partial<Endpoint>,
  claim: Partial<SignedRequest>,
  want: string,
][] = [
  ["a member", { pairs: [ONE] }, {}, {}, "member"],
  ["a member with another secret", { pairs: [ONE], secret: "x" }, {}, {}, "member"],
  ["a member that has a new key", { pairs: [OTHER, ONE] }, {}, {}, "member"],
  ["somebody with the secret, as a member", {}, {}, {}, "wrong_key"],
  ["a member as another one", { pairs: [OTHER] }, {}, {}, "wrong_key"],
  [
    "somebody with the secret, as a member whose key is no key,",
    {},
    { members: { 1: { incarnation: 11, key: "" } } },
    { configurationIndex: 0 },
    "wrong_key",
  ],
  ["a removed node", { pairs: [ONE] }, { members: {} }, {}, "removed"],
  ["a removed node's former directory", { pairs: [ONE] }, { members: { 1: listed(12, OTHER) } }, {}, "removed"],
  [
    "a node whose removal is not committed",
    { pairs: [ONE] },
    { members: {}, isCommitted: false },
    {},
    "unknown_member",
  ],
  ["a member that was added meanwhile", { pairs: [ONE] }, { members: {}, index: 9 }, {}, "unknown_member"],
  ["a member, where no member is known yet,", { pairs: [ONE] }, { members: {}, index: 0 }, {}, "newcomer"],
  ["a newcomer", { pairs: [ONE] }, { members: {} }, { configurationIndex: 0 }, "newcomer"],
  [
    "a member that lost its disk",
    { pairs: [OTHER] },
    {},
    { incarnation: 12, configurationIndex: 0 },
    "newcomer",
  ],
  ["an unknown peer", { secret: "x" }, { members: {} }, { configurationIndex: 0 }, "wrong_secret"],
];

for (const [what, caller, server, changes, want] of CASES) {
  Deno.test(`verifyRequest() classifies ${what} as ${want}`, () => {
    const node1 = createEndpoint({ members: BOTH, ...caller });
    const node2 = createEndpoint({ members: BOTH, pairs: [TWO], ...server });
    const signedRequest = requestFor(node2.auth, changes);

    assertEquals(node2.auth.verifyRequest(signedRequest, node1.auth.signRequest(signedRequest)), want);
    assertEquals(node2.unknownPeers(), want === "unknown_member" ? 1 : 0);
  });
}

function requestFor(server: Authenticator, changes: Partial<SignedRequest> = {}): SignedRequest {
  return {
    method: "GET",
    path: "/raft/v1/stream",
    clusterId: "c",
    from: 1,
    incarnation: 11,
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

Deno.test("verifyRequest() rejects a signed request whose version or configuration index was altered", () => {
  const node1 = createEndpoint({ members: BOTH, pairs: [ONE] });
  const node2 = createEndpoint({ members: BOTH, pairs: [TWO] });
  const signedRequest = requestFor(node2.auth);
  const tag = node1.auth.signRequest(signedRequest);

  for (const change of [{ version: 1 }, { configurationIndex: 9 }]) {
    assertEquals(node2.auth.verifyRequest({ ...signedRequest, ...change }, tag), "wrong_key");
  }
});

Deno.test("verifyResponse() accepts a member's key, even if it has a newer one, and never the secret alone", () => {
  const node1 = createEndpoint({ members: BOTH, pairs: [ONE] });
  const responders: [responder: Endpoint, incarnation: number, isAccepted: boolean][] = [
    [{ members: BOTH, pairs: [TWO] }, 22, true],
    [{ members: BOTH, pairs: [OTHER, TWO] }, 22, true],
    [{ members: BOTH, pairs: [OTHER] }, 22, false],
    [{ members: BOTH, pairs: [TWO] }, 23, false],
    [{ members: BOTH }, 22, false],
  ];

  for (const [endpoint, incarnation, want] of responders) {
    const { auth } = createEndpoint(endpoint);
    const signedRequest = requestFor(auth);
    const responder = { nodeId: 2, incarnation, bootId: "b2", content: null };
    const tag = auth.signResponse(signedRequest, responder);

    assertEquals(node1.auth.verifyResponse(signedRequest, responder, tag), want);
  }

  assertEquals(node1.unknownPeers(), 3);
});

Deno.test("verifyResponse() falls back to the secret on a node that knows no members yet", () => {
  const newcomer = createEndpoint({ members: {}, pairs: [ONE] });
  const { auth } = createEndpoint({ members: BOTH, pairs: [TWO] });
  const signedRequest = requestFor(auth);
  const responder = { nodeId: 2, incarnation: 22, bootId: "b2", content: null };
  const tag = auth.signResponse(signedRequest, responder);

  assert(newcomer.auth.verifyResponse(signedRequest, responder, tag));
});
