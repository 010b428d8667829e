/**
 * Tests findViolations(), which compares what happened during a firewall fault with what a model predicts.
 *
 * Each test makes up a run of 34 seconds from the start of the fault. In every second, each host's connection router
 * gets a write, a read and a load balancer's probe, and a node reports its status. Unless a test says otherwise, no
 * failover is predicted or happens, everything succeeds, and the status is Healthy. Only the router of the host
 * `application` varies.
 *
 * `violationsOf(prediction, run)` takes what differs from that: first in the prediction, and then in the run. A router
 * is "in contact" while the cluster hears from it.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { type Role, ROLES } from "./cases.ts";
import type { Expectation, RouterExpectation } from "./model.ts";
import { findViolations, type Observation, type RouterObservation } from "./verdict.ts";

const SECONDS = Array.from({ length: 34 }, (_, second) => second);

interface Prediction extends Partial<RouterExpectation> {
  readonly primary?: Expectation["primary"];
}

interface Run {
  /** The new primary of each failover. */
  readonly failovers?: readonly Role[];
  /** The time from the repair of the fault until the cluster is healthy. */
  readonly recoveryMs?: number;
  /** How long each read takes. */
  readonly readMs?: number;
  commits?(second: number): boolean;
  passesProbe?(second: number): boolean;
  isHealthy?(second: number): boolean;
}

function always(): boolean {
  return true;
}

function never(): boolean {
  return false;
}

/** One write, read and probe per second through a router, answered by `server`. */
function observeRouter(
  { commits = always, passesProbe = always, readMs = 10 }: Run,
  server: Role,
): RouterObservation {
  return {
    writes: SECONDS.map((second) => ({
      startMs: second * 1000,
      endMs: second * 1000 + 10,
      server: commits(second) ? server : null,
    })),
    reads: SECONDS.map((second) => ({ startMs: second * 1000, endMs: second * 1000 + readMs, server })),
    probes: SECONDS.map((second) => ({ atMs: second * 1000, isReady: passesProbe(second) })),
  };
}

function byRole<T>(valueOf: (role: Role) => T): Record<Role, T> {
  return Object.fromEntries(ROLES.map((role) => [role, valueOf(role)])) as Record<Role, T>;
}

function violationsOf({ primary = "stays", ...applicationRouter }: Prediction, run: Run): string[] {
  const working: RouterExpectation = { outcome: "commits", isInContact: true, avoidsStandby: false };
  const routers = byRole((role) => role === "application" ? { ...working, ...applicationRouter } : working);

  const { failovers = [], recoveryMs = 1000, isHealthy = always } = run;
  const finalPrimary = failovers.at(-1) ?? "primary";
  const observed: Observation = {
    routers: byRole((role) => observeRouter(role === "application" ? run : {}, finalPrimary)),
    statuses: SECONDS.map((second) => (
      { atMs: second * 1000, node: "node1", hasQuorum: true, isHealthy: isHealthy(second), findings: [] }
    )),
    failovers,
    recoveryMs,
  };
  return findViolations({ primary, routers }, observed);
}

/** A router that commits nothing, which both its probe and the status show from the start. */
const NOTICED_FAILURE: Run = { commits: never, passesProbe: never, isHealthy: never };

Deno.test("findViolations() accepts a run without a failover if none is predicted", () => {
  assertEquals(violationsOf({ primary: "stays" }, { failovers: [] }), []);
});

Deno.test("findViolations() reports a needless failover", () => {
  const violations = violationsOf({ primary: "stays" }, { failovers: ["standby"] });

  assertEquals(violations, ["unexpected failovers, to standby"]);
});

Deno.test("findViolations() accepts the predicted failover to a standby", () => {
  assertEquals(violationsOf({ primary: "changes" }, { failovers: ["other-standby"] }), []);
});

Deno.test("findViolations() reports a missing failover", () => {
  const violations = violationsOf({ primary: "changes" }, { failovers: [] });

  assertEquals(violations, ["there was no failover"]);
});

Deno.test("findViolations() reports a second failover", () => {
  const violations = violationsOf({ primary: "changes" }, { failovers: ["standby", "other-standby"] });

  assertEquals(violations, ["unexpected failovers, to standby, other-standby"]);
});

Deno.test("findViolations() reports a failover that the old primary wins", () => {
  const violations = violationsOf({ primary: "changes" }, { failovers: ["primary"] });

  assertEquals(violations, ["unexpected failovers, to primary"]);
});

Deno.test("findViolations() reports a recovery that takes more than 90 seconds", () => {
  const violations = violationsOf({ primary: "stays" }, { recoveryMs: 90_001 });

  assertEquals(violations, ["not healthy within 90.0 s of the repair"]);
});

Deno.test("findViolations() accepts a working router that resumes its commits within 20 seconds", () => {
  const violations = violationsOf({ outcome: "commits" }, { commits: (second) => second < 2 || second >= 19 });

  assertEquals(violations, []);
});

Deno.test("findViolations() reports a working router that resumes its commits after 20 seconds", () => {
  const violations = violationsOf({ outcome: "commits" }, { commits: (second) => second < 2 || second >= 21 });

  assertEquals(violations, ["application committed only after 21.0 s"]);
});

Deno.test("findViolations() reports a working router that stops committing", () => {
  const violations = violationsOf({ outcome: "commits" }, { commits: (second) => second < 15 });

  assertEquals(violations, ["application stopped committing"]);
});

Deno.test("findViolations() reports a router that should work but never commits", () => {
  const violations = violationsOf({ outcome: "commits" }, { commits: never });

  assertEquals(violations, ["application committed nothing"]);
});

Deno.test("findViolations() reports a working router that fails its probe", () => {
  const violations = violationsOf({ outcome: "commits" }, { passesProbe: never });

  assertEquals(violations, ["application commits but fails its probe"]);
});

Deno.test("findViolations() accepts a failure that the probe shows by second 30, and the status by second 15", () => {
  const run: Run = { commits: never, passesProbe: (second) => second < 30, isHealthy: (second) => second < 15 };

  assertEquals(violationsOf({ outcome: "fails" }, run), []);
});

Deno.test("findViolations() reports a failing router that still passes its probe at second 30", () => {
  const violations = violationsOf({ outcome: "fails" }, { ...NOTICED_FAILURE, passesProbe: (second) => second <= 30 });

  assertEquals(violations, ["application did not fail its probe within 30.0 s"]);
});

Deno.test("findViolations() reports a status that is still Healthy at second 15 of a router's failure", () => {
  const violations = violationsOf({ outcome: "fails" }, { ...NOTICED_FAILURE, isHealthy: (second) => second <= 15 });

  assertEquals(violations, ['node1 said "Healthy" after 15.0 s while application failed']);
});

Deno.test("findViolations() reports a status that returns to Healthy during a router's failure", () => {
  const violations = violationsOf({ outcome: "fails" }, { ...NOTICED_FAILURE, isHealthy: (second) => second === 25 });

  assertEquals(violations, ['node1 said "Healthy" after 15.0 s while application failed']);
});

Deno.test("findViolations() reports commits through a router that should have no path to the primary", () => {
  const violations = violationsOf({ outcome: "fails" }, { ...NOTICED_FAILURE, commits: always });

  assertEquals(violations, ["application commits without a path"]);
});

Deno.test("findViolations() accepts a Healthy status if the cluster cannot hear from the failing router", () => {
  const violations = violationsOf({ outcome: "fails", isInContact: false }, { ...NOTICED_FAILURE, isHealthy: always });

  assertEquals(violations, []);
});

Deno.test("findViolations() accepts commits if the model leaves the router's outcome open", () => {
  assertEquals(violationsOf({ outcome: "either", isInContact: null }, { commits: always }), []);
});

Deno.test("findViolations() accepts a failure that the probe shows if the model leaves the outcome open", () => {
  assertEquals(violationsOf({ outcome: "either", isInContact: null }, { commits: never, passesProbe: never }), []);
});

Deno.test("findViolations() reports a failure that the probe misses even if the model leaves the outcome open", () => {
  const violations = violationsOf({ outcome: "either", isInContact: null }, { commits: never, passesProbe: always });

  assertEquals(violations, ["application committed nothing", "application did not fail its probe within 30.0 s"]);
});

Deno.test("findViolations() accepts an unreachable standby that reads avoid and the status shows", () => {
  assertEquals(violationsOf({ avoidsStandby: true }, { isHealthy: never }), []);
});

Deno.test("findViolations() reports reads that wait out the 2 s connect timeout of an unreachable standby", () => {
  const violations = violationsOf({ avoidsStandby: true }, { readMs: 2000 + 10, isHealthy: never });

  // Only the 19 reads from second 15 to second 33 count.
  assertEquals(violations, ["19 of 19 read-only logins through application waited or failed"]);
});

Deno.test("findViolations() reports a Healthy status while a router cannot reach a standby", () => {
  const violations = violationsOf({ avoidsStandby: true }, { isHealthy: always });

  assertEquals(violations, ['node1 said "Healthy" while application could not reach a standby']);
});
