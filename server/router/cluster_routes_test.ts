import { assertEquals } from "@std/assert";
import { createHmac, pbkdf2Sync } from "node:crypto";
import { systemClock } from "../../base/mod.ts";
import { clientFinalOf, createScramVerifier, scramProofOf } from "../../pg/protocol/mod.ts";
import { type AgentQueries, ClusterRoutes, type ClusterRoutesOptions } from "./cluster_routes.ts";
import type { LoopQuestion } from "./data_path/questions.ts";

const SALT = new Uint8Array(16);
const HOUR_MS = 3_600_000;

function loginWith(password: string): LoopQuestion {
  const key = createHmac("sha256", pbkdf2Sync(password, SALT, 4096, 32, "sha256")).update("Client Key").digest();
  const proof = scramProofOf("n=,r=a", "r=ab", clientFinalOf("n=,r=a", "r=ab", "n,,", key));
  return { kind: "verifier", member: 2, user: "app", proof };
}

/** Routes whose agents have `stored` for every role, and do not answer while it is null. */
function routesOf(world: { stored: string | null; skippedMs: number }): ClusterRoutes {
  const clock = systemClock();
  const verifier: AgentQueries["verifier"] = () =>
    world.stored === null ? Promise.reject(new Error("No answer")) : Promise.resolve(world.stored);
  return new ClusterRoutes({
    id: 1,
    clock: { ...clock, nowMs: () => clock.nowMs() + world.skippedMs },
    signal: new AbortController().signal,
    agents: { verifier },
  } as unknown as ClusterRoutesOptions);
}

Deno.test("a session that moves long after its login needs no agent for its verifier", async () => {
  const stored = createScramVerifier("first", SALT);
  const world: Parameters<typeof routesOf>[0] = { stored, skippedMs: 0 };
  const routes = routesOf(world);
  assertEquals(await routes.answer(loginWith("first")), stored);
  Object.assign(world, { stored: null, skippedMs: HOUR_MS });
  assertEquals(await routes.answer(loginWith("first")), stored);
});

Deno.test("a new password replaces the known verifier, and a wrong one is shown none", async () => {
  const world = { stored: createScramVerifier("first", SALT), skippedMs: 0 };
  const routes = routesOf(world);
  assertEquals(await routes.answer(loginWith("first")), world.stored);
  world.stored = createScramVerifier("second", SALT);
  assertEquals(await routes.answer(loginWith("second")), world.stored);
  assertEquals(await routes.answer(loginWith("first")), "");
});
