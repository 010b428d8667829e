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

function observeRouter(
  { commits = always, isReady = always, readMs = 10 }: Partial<Row>,
  server: Role,
): RouterObservation {
  return {
    writes: SECONDS.map((at) => ({ startMs: at * 1000, endMs: at * 1000 + 10, server: commits(at) ? server : null })),
    reads: SECONDS.map((at) => ({ startMs: at * 1000, endMs: at * 1000 + readMs, server })),
    probes: SECONDS.map((at) => ({ atMs: at * 1000, isReady: isReady(at) })),
  };
}

function byRole<T>(valueOf: (role: Role) => T): Record<Role, T> {
  return Object.fromEntries(ROLES.map((role) => [role, valueOf(role)])) as Record<Role, T>;
}

function check(rows: readonly Row[]): void {
  for (const row of rows) {
    const { primary = "stays", failovers = [], recoveryMs = 1000, isHealthy = always } = row;
    const working: RouterExpectation = { outcome: "commits", isInContact: true, avoidsStandby: false };
    const routers = byRole((role) => role === "application" ? { ...working, ...row.expected } : working);
    const observed: Observation = {
      routers: byRole((role) => observeRouter(role === "application" ? row : {}, failovers.at(-1) ?? "primary")),
      statuses: SECONDS.map((at) => (
        { atMs: at * 1000, node: "node1", hasQuorum: true, isHealthy: isHealthy(at), findings: [] }
      )),
      failovers,
      recoveryMs,
    };
    assertEquals(findViolations({ primary, routers }, observed).length, row.violations, row.what);
  }
}

Deno.test("a case fails unless its failovers are those of the model, and it recovers within 90 seconds", () => {
  check([
    { what: "no failover", violations: 0 },
    { what: "a needless failover", failovers: ["standby"], violations: 1 },
    { what: "the expected failover", primary: "changes", failovers: ["other-standby"], violations: 0 },
    { what: "a missing failover", primary: "changes", violations: 1 },
    { what: "a second failover", primary: "changes", failovers: ["standby", "other-standby"], violations: 1 },
    { what: "the old primary wins", primary: "changes", failovers: ["primary"], violations: 1 },
    { what: "a late recovery", recoveryMs: 90_001, violations: 1 },
  ]);
});

Deno.test("a router with a path must commit within 20 seconds, and keep doing so", () => {
  check([
    { what: "resumes in time", commits: (at) => at < 2 || at >= 19, violations: 0 },
    { what: "resumes late", commits: (at) => at < 2 || at >= 21, violations: 1 },
    { what: "commits only at first", commits: (at) => at < 15, violations: 1 },
    { what: "never commits", commits: never, violations: 1 },
    { what: "is withdrawn by its probe", isReady: never, violations: 1 },
  ]);
});

Deno.test("a router without a path must fail its probe, and end Healthy if it is in contact", () => {
  const failing = { expected: { outcome: "fails" }, commits: never, isReady: never, isHealthy: never } as const;
  check([
    { ...failing, what: "in time", isReady: (at) => at < 30, isHealthy: (at) => at < 15, violations: 0 },
    { ...failing, what: "a late probe", isReady: (at) => at <= 30, violations: 1 },
    { ...failing, what: "a late status", isHealthy: (at) => at <= 15, violations: 1 },
    { ...failing, what: "Healthy again", isHealthy: (at) => at === 25, violations: 1 },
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

Deno.test("a router with an open outcome must either commit or fail its probe", () => {
  const expected = { outcome: "either", isInContact: null } as const;
  check([
    { what: "commits", expected, violations: 0 },
    { what: "fails", expected, commits: never, isReady: never, violations: 0 },
    { what: "fails unnoticed", expected, commits: never, violations: 2 },
  ]);
});

Deno.test("a router must avoid a standby that it cannot reach, and the status must say so", () => {
  const expected = { avoidsStandby: true };
  check([
    { what: "avoided and reported", expected, isHealthy: never, violations: 0 },
    { what: "readers wait", expected, readMs: 2010, isHealthy: never, violations: 1 },
    { what: "not reported", expected, violations: 1 },
  ]);
});
