// Tests the deadlines that `failoverDeadlines()` derives from the Raft election timeout and `failover_timeout`.
//
// Rules in docs/internals/rules.md: R39 (a slow primary gets failover_timeout), R28 (an isolated primary "fences"
// itself by rejecting clients) and R8 (PostgreSQL is stopped if its "agent", the pgraft process, does not return).

import { assertEquals, assertGreaterOrEqual } from "@std/assert";
import { failoverDeadlines } from "./deadlines.ts";

const ELECTION_MS = 1000;

Deno.test("every step of becoming the primary gets at least failover_timeout", () => {
  for (const failoverMs of [1000, 5000, 600_000]) {
    const deadlines = failoverDeadlines(ELECTION_MS, failoverMs);

    assertGreaterOrEqual(deadlines.promotionMs, failoverMs);
    assertGreaterOrEqual(deadlines.takeoverNoProgressMs, failoverMs);
    assertGreaterOrEqual(deadlines.slowBarrierMs, failoverMs);
    assertGreaterOrEqual(deadlines.restartMs, failoverMs);
    assertGreaterOrEqual(deadlines.walFetchMs, failoverMs);
  }
});

Deno.test("an isolated primary rejects clients after failover_timeout plus two election timeouts", () => {
  for (const failoverMs of [1000, 10_000]) {
    assertEquals(failoverDeadlines(ELECTION_MS, failoverMs).fenceMs, failoverMs + 2 * ELECTION_MS);
  }
});

Deno.test("an isolated primary waits at least three election timeouts before it rejects clients", () => {
  const electionMs = 5000;
  const failoverMs = 1000;

  assertEquals(failoverDeadlines(electionMs, failoverMs).fenceMs, 3 * electionMs);
});

Deno.test("PostgreSQL may outlive its pgraft process by failover_timeout", () => {
  const failoverMs = 10_000;

  assertEquals(failoverDeadlines(ELECTION_MS, failoverMs).agentGraceMs, failoverMs);
});

Deno.test("PostgreSQL may outlive its pgraft process by at least three election timeouts", () => {
  const failoverMs = 1000;

  for (const electionMs of [1000, 5000]) {
    assertEquals(failoverDeadlines(electionMs, failoverMs).agentGraceMs, 3 * electionMs);
  }
});
