// Challenge-response authentication with the cluster's shared secret. A challenge is valid for five seconds, and once.

import { assert, assertEquals } from "@std/assert";
import type { Clock } from "../../base/mod.ts";
import { Authenticator, type SignedRequest } from "./auth.ts";

const MAX_USED = 3;
const EMPTY_TAG = { mac: "", signature: "" };

function fixture(secret = "the secret"): { auth: Authenticator; advance: (ms: number) => void } {
  let nowMs = 0;
  const clock: Clock = { nowMs: () => nowMs, after: () => ({ cancel: () => {} }) };
  const auth = new Authenticator({
    secret: () => new TextEncoder().encode(secret),
    keys: null,
    clock,
    challengeMs: 5000,
    maxUsedChallenges: MAX_USED,
  });
  return { auth, advance: (ms) => nowMs += ms };
}

function requestFor(auth: Authenticator): SignedRequest {
  return {
    method: "GET",
    path: "/raft/v1/stream",
    clusterId: "c",
    from: 1,
    incarnation: 5,
    bootId: "b1",
    to: 2,
    nonce: "n1",
    challenge: auth.challenge(),
    version: 2,
    configurationIndex: 0,
    body: new Uint8Array([1, 2, 3]),
  };
}

Deno.test("verifyRequest() accepts a signed request once, and rejects its replay", () => {
  const { auth } = fixture();
  const signedRequest = requestFor(auth);
  const tag = auth.signRequest(signedRequest);

  assertEquals(auth.verifyRequest(signedRequest, tag), "member");
  assertEquals(auth.verifyRequest(signedRequest, tag), "stale_challenge");
});

Deno.test("verifyRequest() rejects an expired challenge", () => {
  const { auth, advance } = fixture();
  const signedRequest = requestFor(auth);

  advance(5001);

  assertEquals(auth.verifyRequest(signedRequest, auth.signRequest(signedRequest)), "stale_challenge");
});

Deno.test("verifyRequest() refuses a used challenge for as long as it would be fresh", () => {
  const { auth, advance } = fixture();
  const signedRequest = requestFor(auth);
  assertEquals(auth.verifyRequest(signedRequest, auth.signRequest(signedRequest)), "member");

  advance(4999);
  assertEquals(auth.verifyRequest(signedRequest, auth.signRequest(signedRequest)), "stale_challenge");
});

Deno.test("verifyRequest() refuses another secret", () => {
  const { auth } = fixture();
  const signedRequest = requestFor(auth);
  const tag = fixture("another").auth.signRequest(signedRequest);

  assertEquals(auth.verifyRequest(signedRequest, tag), "wrong_secret");
  assertEquals(auth.verifyRequest(signedRequest, EMPTY_TAG), "wrong_secret");
});

Deno.test("verifyRequest() refuses a challenge of another process", () => {
  const { auth } = fixture();
  const signedRequest = requestFor(fixture().auth);
  assertEquals(auth.verifyRequest(signedRequest, auth.signRequest(signedRequest)), "stale_challenge");

  const none = { ...signedRequest, challenge: "" };
  assertEquals(auth.verifyRequest(none, auth.signRequest(none)), "stale_challenge");
});

Deno.test("verifyRequest() rejects a request in which any field was altered", async (t) => {
  const changes: Partial<SignedRequest>[] = [
    { method: "POST" },
    { path: "/raft/v1/message" },
    { clusterId: "d" },
    { from: 3 },
    { incarnation: 6 },
    { bootId: "b2" },
    { to: 4 },
    { nonce: "n2" },
    { version: 99 },
    { configurationIndex: 99 },
    { body: new Uint8Array([1, 2, 4]) },
  ];
  for (const change of changes) {
    await t.step(Object.keys(change).join(), () => {
      const { auth } = fixture();
      const signedRequest = requestFor(auth);
      const tag = auth.signRequest(signedRequest);
      const changed = { ...signedRequest, ...change };

      assertEquals(auth.verifyRequest(changed, tag), "wrong_secret");
      assertEquals(auth.verifyRequest(signedRequest, tag), "member");
    });
  }
});

Deno.test("verifyRequest() remembers a bounded number of used challenges, each until it has expired", () => {
  const { auth, advance } = fixture();
  const requests = Array.from({ length: MAX_USED + 1 }, () => requestFor(auth));
  const verdicts = requests.map((signedRequest) => auth.verifyRequest(signedRequest, auth.signRequest(signedRequest)));
  assertEquals(verdicts, ["member", "member", "member", "busy"]);

  advance(5001);
  const fresh = requestFor(auth);
  assertEquals(auth.verifyRequest(fresh, auth.signRequest(fresh)), "member");
});

Deno.test("verifyResponse() accepts only a response signed with the secret for the same request", () => {
  const { auth } = fixture();
  const signedRequest = requestFor(auth);
  const server = { nodeId: 2, incarnation: 9, bootId: "s", content: null };
  const tag = auth.signResponse(signedRequest, server);

  assert(auth.verifyResponse(signedRequest, server, tag));
  assert(!auth.verifyResponse({ ...signedRequest, nonce: "n2" }, server, tag));
  assert(!auth.verifyResponse(signedRequest, { ...server, bootId: "t" }, tag));
  assert(!auth.verifyResponse(signedRequest, server, EMPTY_TAG));
  assert(!auth.verifyResponse(signedRequest, server, auth.signRequest(signedRequest)));
  assert(!fixture("another").auth.verifyResponse(signedRequest, server, tag));
});
