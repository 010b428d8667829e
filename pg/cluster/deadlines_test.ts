// Tests the deadlines that `failoverDeadlines()` derives from the election timeout and `failover_timeout`.
//
// The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import { failoverDeadlines } from "./deadlines.ts";

Deno.test("every step of a takeover gets at least failover_timeout (R39)", () => {
  for (const failoverMs of [1000, 5000, 600_000]) {
    const deadlines = failoverDeadlines(1000, failoverMs);
    const steps = [
      deadlines.promotionMs,
      deadlines.takeoverNoProgressMs,
      deadlines.slowBarrierMs,
      deadlines.restartMs,
      deadlines.walFetchMs,
    ];

    assert(Math.min(...steps) >= failoverMs);
  }
});

Deno.test("self-fencing and the grace period follow failover_timeout, and leave time for an election (R8, R28)", () => {
  const cases = [
    { electionMs: 1000, failoverMs: 1000, expected: [3000, 3000] },
    { electionMs: 1000, failoverMs: 10_000, expected: [12_000, 10_000] },
    { electionMs: 5000, failoverMs: 1000, expected: [15_000, 15_000] },
  ];

  for (const { electionMs, failoverMs, expected } of cases) {
    const { fenceMs, agentGraceMs } = failoverDeadlines(electionMs, failoverMs);
    assertEquals([fenceMs, agentGraceMs], expected);
  }
});
