/**
 * Tests findViolations(), which compares a run of the firewall matrix with the model's prediction. Each row describes a
 * synthetic run of 34 seconds, and the number of violations in it.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { type Role, ROLES } from "./cases.ts";
import type { Expectation, RouterExpectation } from "./model.ts";
import { findViolations, type Observation, type RouterObservation } from "./verdict.ts";

const SECONDS = Array.from({ length: 34 }, (_, second) => second);

/** What is expected of the application's router, and what happens. The other routers always work. */
interface Row {
  readonly what: string;
  readonly violations: number;
  readonly primary?: Expectation["primary"];
  readonly expected?: Partial<RouterExpectation>;
  readonly failovers?: readonly Role[];
  readonly recoveryMs?: number;
  readonly readMs?: number;
  commits?(second: number): boolean;
  isReady?(second: number): boolean;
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
  { commits = always, isReady = always, readMs = 10 }: Partial<Row>,
  server: Role,
): RouterObservation {
  return {
    writes: SECONDS.map((second) => ({
      startMs: second * 1000,
      endMs: second * 1000 + 10,
      server: commits(second) ? server : null,
    })),
    reads: SECONDS.map((second) => ({ startMs: second * 1000, endMs: second * 1000 + readMs, server })),
    probes: SECONDS.map((second) => ({ atMs: second * 1000, isReady: isReady(second) })),
  };
}

function byRole<T>(valueOf: (role: Role) => T): Record<Role, T> {
  return Object.fromEntries(ROLES.map((role) => [role, valueOf(role)])) as Record<Role, T>;
}

function assertViolationCounts(rows: readonly Row[]): void {
  for (const row of rows) {
    const { primary = "stays", failovers = [], recoveryMs = 1000, isHealthy = always } = row;
    const working: RouterExpectation = { outcome: "commits", isInContact: true, avoidsStandby: false };
    const routers = byRole((role) => role === "application" ? { ...working, ...row.expected } : working);
    const observed: Observation = {
      routers: byRole((role) => observeRouter(role === "application" ? row : {}, failovers.at(-1) ?? "primary")),
      statuses: SECONDS.map((second) => (
        { atMs: second * 1000, node: "node1", hasQuorum: true, isHealthy: isHealthy(second), findings: [] }
      )),
      failovers,
      recoveryMs,
    };

    assertEquals(findViolations({ primary, routers }, observed).length, row.violations, row.what);
  }
}

Deno.test("a run fails unless it has the predicted failovers and recovers within 90 seconds", () => {
  assertViolationCounts([
    { what: "no failover", violations: 0 },
    { what: "a needless failover", failovers: ["standby"], violations: 1 },
    { what: "the expected failover", primary: "changes", failovers: ["other-standby"], violations: 0 },
    { what: "a missing failover", primary: "changes", violations: 1 },
    { what: "a second failover", primary: "changes", failovers: ["standby", "other-standby"], violations: 1 },
    { what: "the old primary wins", primary: "changes", failovers: ["primary"], violations: 1 },
    { what: "a late recovery", recoveryMs: 90_001, violations: 1 },
  ]);
});

Deno.test("a router that can reach the primary must commit within 20 seconds, and keep doing so", () => {
  assertViolationCounts([
    { what: "resumes in time", commits: (second) => second < 2 || second >= 19, violations: 0 },
    { what: "resumes late", commits: (second) => second < 2 || second >= 21, violations: 1 },
    { what: "commits only at first", commits: (second) => second < 15, violations: 1 },
    { what: "never commits", commits: never, violations: 1 },
    { what: "is withdrawn by its probe", isReady: never, violations: 1 },
  ]);
});

Deno.test("a router that cannot reach the primary must fail its probe, and end the Healthy status if it is in contact", () => {
  const failing = { expected: { outcome: "fails" }, commits: never, isReady: never, isHealthy: never } as const;
  assertViolationCounts([
    {
      ...failing,
      what: "in time",
      isReady: (second) => second < 30,
      isHealthy: (second) => second < 15,
      violations: 0,
    },
    { ...failing, what: "a late probe", isReady: (second) => second <= 30, violations: 1 },
    { ...failing, what: "a late status", isHealthy: (second) => second <= 15, violations: 1 },
    { ...failing, what: "Healthy again", isHealthy: (second) => second === 25, violations: 1 },
    { ...failing, what: "commits all the same", commits: always, violations: 1 },
    {
      ...failing,
      what: "out of contact",
      expected: { outcome: "fails", isInContact: false },
      isHealthy: always,
      violations: 0,
    },
  ]);
});

Deno.test("a router whose outcome the model leaves open must either commit or fail its probe", () => {
  const expected = { outcome: "either", isInContact: null } as const;
  assertViolationCounts([
    { what: "commits", expected, violations: 0 },
    { what: "fails", expected, commits: never, isReady: never, violations: 0 },
    { what: "fails unnoticed", expected, commits: never, violations: 2 },
  ]);
});

Deno.test("a router must avoid a standby that it cannot reach, and the status must report that", () => {
  const expected = { avoidsStandby: true };
  assertViolationCounts([
    { what: "avoided and reported", expected, isHealthy: never, violations: 0 },
    { what: "readers wait", expected, readMs: 2010, isHealthy: never, violations: 1 },
    { what: "not reported", expected, violations: 1 },
  ]);
});
