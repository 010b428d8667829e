/**
 * Tests how the replay of an incident is judged: pgraft's own status is compared with what clients observed.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import {
  contradictsHealthy,
  findExcessImpact,
  findFalseClaims,
  isHealthyDespite,
  longestDowntimeMs,
  type StatusSample,
} from "./verdict.ts";

/** The times from 0 to `seconds`, in milliseconds. */
function everySecond(seconds: number): number[] {
  return Array.from({ length: seconds + 1 }, (_, second) => second * 1000);
}

Deno.test("findFalseClaims() reports a status only if it contradicts the observations for ten seconds", () => {
  // For 20 seconds the status claims `isWritable` and `spareNodes`. In fact `receivers` standbys stream, and writes
  // succeed for the first `writeSeconds`.
  const cases = [
    { isWritable: true, spareNodes: 1, receivers: 2, writeSeconds: 20, falseClaims: 0 },
    { isWritable: true, spareNodes: 1, receivers: 2, writeSeconds: 10, falseClaims: 0 },
    { isWritable: true, spareNodes: 1, receivers: 2, writeSeconds: 9, falseClaims: 1 },
    { isWritable: false, spareNodes: 0, receivers: 2, writeSeconds: 9, falseClaims: 0 },
    { isWritable: false, spareNodes: 0, receivers: 2, writeSeconds: 10, falseClaims: 1 },
    { isWritable: true, spareNodes: 0, receivers: 1, writeSeconds: 20, falseClaims: 0 },
    { isWritable: true, spareNodes: 1, receivers: 1, writeSeconds: 20, falseClaims: 1 },
  ];

  for (const row of cases) {
    const { isWritable, spareNodes, receivers } = row;
    const claim = { isWritable, spareNodes, text: "" };
    const samples = everySecond(20).map((atMs): StatusSample => ({ atMs, claim, receivers, isHealthy: false }));

    assertEquals(findFalseClaims(samples, everySecond(row.writeSeconds)).length, row.falseClaims, JSON.stringify(row));
  }
});

Deno.test("isHealthyDespite() is true once logins have failed for 15 seconds under a Healthy status", () => {
  const cases = [
    { healthyUntil: 30, fails: (second: number) => second >= 16, isFalse: false },
    { healthyUntil: 30, fails: (second: number) => second >= 15, isFalse: true },
    { healthyUntil: 14, fails: () => true, isFalse: false },
    { healthyUntil: 15, fails: () => true, isFalse: true },
    { healthyUntil: 30, fails: (second: number) => second % 15 !== 0, isFalse: false },
  ];

  for (const [index, { healthyUntil, fails, isFalse }] of cases.entries()) {
    const samples = everySecond(30).map((atMs): StatusSample => (
      { atMs, claim: null, receivers: 2, isHealthy: atMs <= healthyUntil * 1000 }
    ));
    const logins = everySecond(30).map((atMs) => ({ atMs, hasFailed: fails(atMs / 1000) }));

    assertEquals(isHealthyDespite(samples, logins), isFalse, `case ${index}`);
  }
});

Deno.test("contradictsHealthy() is true for a failed login, unless its cause is outside the definition of Healthy", () => {
  const cases = [
    { what: "a timeout", contradicts: true },
    { what: "an unreachable primary", code: "08006", contradicts: true },
    { what: "no quorum", code: "57P03", contradicts: true },
    { what: "too many connections", code: "53300", contradicts: true },
    { what: "a wrong password", code: "28P01", contradicts: false },
    { what: "a pg_hba rule", code: "28000", contradicts: false },
    { what: "a revoked CONNECT", code: "42501", contradicts: false },
    { what: "a login trigger", code: "P0001", contradicts: false },
    { what: "the client's network", isHostReachable: false, contradicts: false },
    { what: "a router out of contact", code: "57P03", isInContact: false, contradicts: false },
  ];

  for (const { what, contradicts, ...failure } of cases) {
    assertEquals(
      contradictsHealthy({ code: "", isHostReachable: true, isInContact: true, ...failure }),
      contradicts,
      what,
    );
  }
});

Deno.test("findExcessImpact() reports each failover, clone or session loss beyond the expected outcome", () => {
  const observed = { failovers: 2, clones: 1, sessions: "all" } as const;

  // The second argument is what the incident is allowed to cause.
  assertEquals(findExcessImpact(observed, observed), []);
  assertEquals(findExcessImpact({ failovers: 0, clones: 0, sessions: "standby" }, observed), []);
  assertEquals(findExcessImpact(observed, {}).length, 3);
  assertEquals(findExcessImpact(observed, { failovers: 1, clones: 1, sessions: "standby" }).length, 2);
});

Deno.test("longestDowntimeMs() is the longest time between two acknowledged writes", () => {
  assertEquals(longestDowntimeMs([9000, 9100, 12_000, 12_100]), 2900);
});
