// Challenge-response authentication with the cluster's shared secret. The caller signs its request together with a
// challenge from the server, which is valid once and for a short time. A signature is called a tag, and the verdict
// "member" means that the request is accepted. An incarnation identifies a node's data directory, and a boot ID its
// process.

import { assertEquals } from "@std/assert";
import type { Clock } from "../../base/mod.ts";
import { Authenticator, type SignedRequest } from "./auth.ts";

const CHALLENGE_MS = 5000;
const MAX_USED_CHALLENGES = 3;
const EMPTY_TAG = { mac: "", signature: "" };
/** How the server identifies itself in a response. */
const RESPONDER = { nodeId: 2, incarnation: 9, bootId: "s", content: null };

/** Creates the authenticator of one process, with a clock that only `advance()` moves. */
function createAuthenticator(secret = "the secret"): { auth: Authenticator; advance: (ms: number) => void } {
  let nowMs = 0;
  const clock: Clock = { nowMs: () => nowMs, after: () => ({ cancel: () => {} }) };
  const auth = new Authenticator({
    secret: () => new TextEncoder().encode(secret),
    keys: null,
    clock,
    challengeMs: CHALLENGE_MS,
    maxUsedChallenges: MAX_USED_CHALLENGES,
  });
  return { auth, advance: (ms) => nowMs += ms };
}

/** A request with a new challenge from `auth`. */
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

/** Signs a request with the right secret, and returns the verdict on it. */
function signAndVerify(auth: Authenticator, request: SignedRequest): string {
  return auth.verifyRequest(request, auth.signRequest(request));
}

Deno.test("verifyRequest() accepts a signed request only once", () => {
  const { auth } = createAuthenticator();
  const request = requestFor(auth);
  const tag = auth.signRequest(request);

  assertEquals(auth.verifyRequest(request, tag), "member");
  assertEquals(auth.verifyRequest(request, tag), "stale_challenge");
});

Deno.test("verifyRequest() rejects an expired challenge", () => {
  const { auth, advance } = createAuthenticator();
  const request = requestFor(auth);

  advance(CHALLENGE_MS + 1);

  assertEquals(signAndVerify(auth, request), "stale_challenge");
});

Deno.test("verifyRequest() still rejects a used challenge just before it expires", () => {
  const { auth, advance } = createAuthenticator();
  const request = requestFor(auth);
  assertEquals(signAndVerify(auth, request), "member");

  advance(CHALLENGE_MS - 1);

  assertEquals(signAndVerify(auth, request), "stale_challenge");
});

Deno.test("verifyRequest() rejects a challenge of another process", () => {
  const { auth } = createAuthenticator();
  const request = requestFor(createAuthenticator().auth);

  assertEquals(signAndVerify(auth, request), "stale_challenge");
});

Deno.test("verifyRequest() rejects a request without a challenge", () => {
  const { auth } = createAuthenticator();
  const request = { ...requestFor(auth), challenge: "" };

  assertEquals(signAndVerify(auth, request), "stale_challenge");
});

Deno.test("verifyRequest() rejects a request signed with another secret", () => {
  const { auth } = createAuthenticator();
  const request = requestFor(auth);
  const tag = createAuthenticator("another").auth.signRequest(request);

  assertEquals(auth.verifyRequest(request, tag), "wrong_secret");
});

Deno.test("verifyRequest() rejects an unsigned request", () => {
  const { auth } = createAuthenticator();

  assertEquals(auth.verifyRequest(requestFor(auth), EMPTY_TAG), "wrong_secret");
});

// Each value differs from the one in `requestFor()`. The tag then no longer matches, just as with another secret.
const ALTERATIONS: Partial<SignedRequest> = {
  method: "POST",
  path: "/raft/v1/message",
  clusterId: "d",
  from: 3,
  incarnation: 6,
  bootId: "b2",
  to: 4,
  nonce: "n2",
  version: 99,
  configurationIndex: 99,
  body: new Uint8Array([1, 2, 4]),
};

for (const [field, value] of Object.entries(ALTERATIONS)) {
  Deno.test(`verifyRequest() rejects an altered "${field}" without using up the challenge`, () => {
    const { auth } = createAuthenticator();
    const request = requestFor(auth);
    const tag = auth.signRequest(request);

    assertEquals(auth.verifyRequest({ ...request, [field]: value }, tag), "wrong_secret");
    assertEquals(auth.verifyRequest(request, tag), "member");
  });
}

Deno.test("verifyRequest() is busy after maxUsedChallenges requests, until their challenges expire", () => {
  const { auth, advance } = createAuthenticator();
  // The server has to remember each used challenge until it expires, to recognize a replay.
  for (let count = 0; count < MAX_USED_CHALLENGES; count++) {
    assertEquals(signAndVerify(auth, requestFor(auth)), "member");
  }
  assertEquals(signAndVerify(auth, requestFor(auth)), "busy");

  advance(CHALLENGE_MS + 1);

  assertEquals(signAndVerify(auth, requestFor(auth)), "member");
});

Deno.test("verifyResponse()", async (t) => {
  const { auth } = createAuthenticator();
  const request = requestFor(auth);
  const tag = auth.signResponse(request, RESPONDER);

  await t.step("accepts a response signed for the request", () => {
    assertEquals(auth.verifyResponse(request, RESPONDER, tag), true);
  });

  await t.step("rejects a response to another request", () => {
    assertEquals(auth.verifyResponse({ ...request, nonce: "n2" }, RESPONDER, tag), false);
  });

  await t.step("rejects an altered responder", () => {
    assertEquals(auth.verifyResponse(request, { ...RESPONDER, bootId: "t" }, tag), false);
  });

  await t.step("rejects an unsigned response", () => {
    assertEquals(auth.verifyResponse(request, RESPONDER, EMPTY_TAG), false);
  });

  await t.step("rejects the request's own tag, sent back", () => {
    assertEquals(auth.verifyResponse(request, RESPONDER, auth.signRequest(request)), false);
  });

  await t.step("rejects a response signed with another secret", () => {
    assertEquals(createAuthenticator("another").auth.verifyResponse(request, RESPONDER, tag), false);
  });
});
