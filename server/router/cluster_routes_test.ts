import { assertEquals, assertRejects } from "@std/assert";
import { createHmac, pbkdf2Sync } from "node:crypto";
import { systemClock } from "../../base/mod.ts";
import { clientFinalOf, createScramVerifier, scramProofOf } from "../../pg/protocol/mod.ts";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import { type AgentQueries, ClusterRoutes, type ClusterRoutesOptions } from "./cluster_routes.ts";
import type { LoopQuestion } from "./data_path/questions.ts";

const SALT = new Uint8Array(16);
const HOUR_MS = 3_600_000;
const ELECTION_TIMEOUT_MS = 1000;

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

/** A confirmation's outcome, or the milliseconds that pass. */
type Step = "succeeds" | "fails" | "fails without a leader" | number;

const CUT_OFF_CASES: readonly (readonly [name: string, steps: readonly Step[], isCutOff: boolean])[] = [
  ["one failure, however long ago", ["fails", 5000], false],
  ["failures during an election", ["fails", ELECTION_TIMEOUT_MS, "fails"], false],
  ["failures for two election timeouts", ["fails", 2 * ELECTION_TIMEOUT_MS, "fails"], true],
  ["failures of an idle router, between two measurements", ["fails", 6000, "fails", 6000], true],
  ["a success after failures", ["fails", 6000, "fails", "succeeds"], false],
  ["a success between failures", ["fails", 6000, "succeeds", "fails"], false],
  ["a missing leader between failures", ["fails", 6000, "fails without a leader", "fails"], false],
  ["failures an hour apart", ["fails", HOUR_MS, "fails"], false],
  ["failures of a standalone router that has left", ["fails", 6000, "fails", HOUR_MS], false],
];

Deno.test("routers are cut off only while confirmations keep failing under a known leader", async () => {
  for (const [name, steps, isCutOff] of CUT_OFF_CASES) {
    const clock = manualClock();
    let outcome: Step = "succeeds";
    const routes = new ClusterRoutes({
      clock,
      electionTimeoutMs: () => ELECTION_TIMEOUT_MS,
      hasLeader: () => outcome !== "fails without a leader",
      confirm: () => outcome === "succeeds" ? Promise.resolve() : Promise.reject(new Error("No response")),
    } as unknown as ClusterRoutesOptions);
    for (const step of steps) {
      outcome = step;
      if (typeof step === "number") clock.pass(step);
      else if (step === "succeeds") await routes.confirm();
      else await assertRejects(() => routes.confirm());
    }
    assertEquals(routes.isCutOff, isCutOff, name);
  }
});
