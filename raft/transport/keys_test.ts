import { assert, assertEquals } from "@std/assert";
import { systemClock } from "../../base/mod.ts";
import { Authenticator, type SignedRequest } from "./auth.ts";
import { createKeyPair, type KeyPair, type ListedMember, type MemberKeys, signWith } from "./member_keys.ts";

const [ONE, TWO, OTHER] = [createKeyPair(), createKeyPair(), createKeyPair()];
const listed = (incarnation: number, pair: KeyPair): ListedMember => ({ incarnation, key: pair.publicKey });

interface End {
  readonly members: Readonly<Record<number, ListedMember>>;
  readonly pairs?: readonly KeyPair[];
  readonly index?: number;
  readonly isCommitted?: boolean;
  readonly secret?: string;
}

/** One end of a conversation, and how often it met an unknown peer. */
function endOf(
  { members, pairs = [], index = 10, isCommitted = true, secret = "s" }: End,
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

/** Node 1 asks node 2, which knows it as a member with a key unless something else stands here. */
const CASES: readonly [
  what: string,
  caller: Omit<End, "members">,
  server: Partial<End>,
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
    "a node whose removal may not last",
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
  Deno.test(`verifyRequest() takes ${what} for ${want}`, () => {
    const one = endOf({ members: BOTH, ...caller });
    const two = endOf({ members: BOTH, pairs: [TWO], ...server });
    const signedRequest = claimFor(two.auth, changes);
    assertEquals(two.auth.verifyRequest(signedRequest, one.auth.signRequest(signedRequest)), want);
    assertEquals(two.unknownPeers(), want === "unknown_member" ? 1 : 0);
  });
}

function claimFor(server: Authenticator, changes: Partial<SignedRequest> = {}): SignedRequest {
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

Deno.test("verifyRequest() refuses a signed claim that says another version or configuration", () => {
  const one = endOf({ members: BOTH, pairs: [ONE] });
  const two = endOf({ members: BOTH, pairs: [TWO] });
  const signedRequest = claimFor(two.auth);
  const proof = one.auth.signRequest(signedRequest);
  for (const change of [{ version: 1 }, { configurationIndex: 9 }]) {
    assertEquals(two.auth.verifyRequest({ ...signedRequest, ...change }, proof), "wrong_key");
  }
});

Deno.test("verifyResponse() accepts a member's key, even if it has a newer one, and never the secret alone", () => {
  const one = endOf({ members: BOTH, pairs: [ONE] });
  const answers: [End, number, boolean][] = [
    [{ members: BOTH, pairs: [TWO] }, 22, true],
    [{ members: BOTH, pairs: [OTHER, TWO] }, 22, true],
    [{ members: BOTH, pairs: [OTHER] }, 22, false],
    [{ members: BOTH, pairs: [TWO] }, 23, false],
    [{ members: BOTH }, 22, false],
  ];
  for (const [end, incarnation, want] of answers) {
    const { auth } = endOf(end);
    const signedRequest = claimFor(auth);
    const responder = { nodeId: 2, incarnation, bootId: "b2", content: null };
    const proof = auth.signResponse(signedRequest, responder);
    assertEquals(one.auth.verifyResponse(signedRequest, responder, proof), want);
  }
  assertEquals(one.unknownPeers(), 3);

  // Who knows nobody yet has the secret only.
  const newcomer = endOf({ members: {}, pairs: [ONE] });
  const { auth } = endOf({ members: BOTH, pairs: [TWO] });
  const signedRequest = claimFor(auth);
  const responder = { nodeId: 2, incarnation: 22, bootId: "b2", content: null };
  const proof = auth.signResponse(signedRequest, responder);
  assert(newcomer.auth.verifyResponse(signedRequest, responder, proof));
});
