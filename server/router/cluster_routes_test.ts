// To log a client in, a router needs the role's SCRAM verifier (its stored password). ClusterRoutes fetches that from
// the database node and caches it, but returns it only for a proof that was made with the right password.
import { assertEquals } from "@std/assert";
import { createHmac, pbkdf2Sync } from "node:crypto";
import { systemClock } from "../../base/mod.ts";
import { EMPTY_STATE } from "../../pg/cluster/mod.ts";
import { clientFinalOf, createScramVerifier, scramProofOf } from "../../pg/protocol/mod.ts";
import { NEVER_MS, TEST_ROUTER_SETTINGS } from "../../tests/kits/server/router/router_kit.ts";
import { ClusterRoutes } from "./cluster_routes.ts";
import { type LoopQuestion, PROOF_REJECTED } from "./data_path/questions.ts";

const SALT = new Uint8Array(16);
const ITERATIONS = 4096;
const KEY_BYTES = 32;
const HOUR_MS = 3_600_000;
const FIRST_VERIFIER = createScramVerifier("first", SALT);
const SECOND_VERIFIER = createScramVerifier("second", SALT);

/** The router's request for a verifier, with the proof of a client that used `password`. See RFC 5802. */
function loginWith(password: string): LoopQuestion {
  const saltedPassword = pbkdf2Sync(password, SALT, ITERATIONS, KEY_BYTES, "sha256");
  const clientKey = createHmac("sha256", saltedPassword).update("Client Key").digest();
  const clientFirst = "n=,r=a";
  const serverFirst = "r=ab";
  const noChannelBinding = "n,,";
  const clientFinal = clientFinalOf(clientFirst, serverFirst, noChannelBinding, clientKey);
  return { kind: "verifier", member: 2, user: "app", proof: scramProofOf(clientFirst, serverFirst, clientFinal) };
}

/** Creates routes that fetch verifiers with `fetchVerifier`. The other options do not matter here. */
function createRoutes(fetchVerifier: () => Promise<string>, clock = systemClock()): ClusterRoutes {
  return new ClusterRoutes({
    agents: { verifier: () => fetchVerifier(), answer: () => Promise.reject(new Error("Unexpected question")) },
    clock,
    id: 1,
    signal: new AbortController().signal,
    settings: () => TEST_ROUTER_SETTINGS,
    electionTimeoutMs: () => NEVER_MS,
    state: () => EMPTY_STATE,
    observations: () => null,
    hasLeader: () => true,
    confirm: () => Promise.resolve(),
  });
}

Deno.test("a cached verifier is returned an hour later, even if the node is down", async () => {
  let isDown = false;
  let skippedMs = 0;
  const clock = systemClock();
  const routes = createRoutes(
    () => isDown ? Promise.reject(new Error("No answer")) : Promise.resolve(FIRST_VERIFIER),
    { ...clock, nowMs: () => clock.nowMs() + skippedMs },
  );
  assertEquals(await routes.answer(loginWith("first")), FIRST_VERIFIER);

  isDown = true;
  skippedMs = HOUR_MS;
  const answer = await routes.answer(loginWith("first"));

  assertEquals(answer, FIRST_VERIFIER);
});

Deno.test("a login with a changed password gets the new verifier", async () => {
  let stored = FIRST_VERIFIER;
  const routes = createRoutes(() => Promise.resolve(stored));
  assertEquals(await routes.answer(loginWith("first")), FIRST_VERIFIER);
  stored = SECOND_VERIFIER;

  const answer = await routes.answer(loginWith("second"));

  assertEquals(answer, SECOND_VERIFIER);
});

Deno.test("the old password is rejected once the new one has been used", async () => {
  let stored = FIRST_VERIFIER;
  const routes = createRoutes(() => Promise.resolve(stored));
  assertEquals(await routes.answer(loginWith("first")), FIRST_VERIFIER);
  stored = SECOND_VERIFIER;
  await routes.answer(loginWith("second"));

  const answer = await routes.answer(loginWith("first"));

  assertEquals(answer, PROOF_REJECTED);
});
