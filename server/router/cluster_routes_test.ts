import { assertEquals } from "@std/assert";
import { createHmac, pbkdf2Sync } from "node:crypto";
import { systemClock } from "../../base/mod.ts";
import { clientFinalOf, createScramVerifier, scramProofOf } from "../../pg/protocol/mod.ts";
import { type AgentQueries, ClusterRoutes, type ClusterRoutesOptions } from "./cluster_routes.ts";
import type { LoopQuestion } from "./data_path/questions.ts";

const SALT = new Uint8Array(16);
const HOUR_MS = 3_600_000;

/** The router's request for the SCRAM verifier of `app`, with the proof of a client that used `password`. */
function loginWith(password: string): LoopQuestion {
  const key = createHmac("sha256", pbkdf2Sync(password, SALT, 4096, 32, "sha256")).update("Client Key").digest();
  const proof = scramProofOf("n=,r=a", "r=ab", clientFinalOf("n=,r=a", "r=ab", "n,,", key));
  return { kind: "verifier", member: 2, user: "app", proof };
}

/** Routes whose agents have `stored` for every role, and do not answer while it is null. */
function routesOf(agentState: { stored: string | null; skippedMs: number }): ClusterRoutes {
  const clock = systemClock();
  const verifier: AgentQueries["verifier"] = () =>
    agentState.stored === null ? Promise.reject(new Error("No answer")) : Promise.resolve(agentState.stored);
  return new ClusterRoutes({
    id: 1,
    clock: { ...clock, nowMs: () => clock.nowMs() + agentState.skippedMs },
    signal: new AbortController().signal,
    agents: { verifier },
  } as unknown as ClusterRoutesOptions);
}

Deno.test("a cached SCRAM verifier is returned an hour later, even if no agent responds", async () => {
  const stored = createScramVerifier("first", SALT);
  const agentState: Parameters<typeof routesOf>[0] = { stored, skippedMs: 0 };
  const routes = routesOf(agentState);
  assertEquals(await routes.answer(loginWith("first")), stored);

  Object.assign(agentState, { stored: null, skippedMs: HOUR_MS });
  assertEquals(await routes.answer(loginWith("first")), stored);
});

Deno.test("a changed password replaces the cached verifier, and the old password gets none", async () => {
  const agentState = { stored: createScramVerifier("first", SALT), skippedMs: 0 };
  const routes = routesOf(agentState);
  assertEquals(await routes.answer(loginWith("first")), agentState.stored);

  agentState.stored = createScramVerifier("second", SALT);
  assertEquals(await routes.answer(loginWith("second")), agentState.stored);
  assertEquals(await routes.answer(loginWith("first")), "");
});
