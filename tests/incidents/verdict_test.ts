/**
 * Tests how the replay of an incident is judged: what pgraft's status claimed is compared with what clients observed.
 * The status claims whether the cluster is writable, how many nodes it can spare, and whether it is "Healthy", which
 * promises that clients can log in. The replay's cluster has a primary and two standbys.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import {
  contradictsHealthy,
  findExcessImpact,
  findFalseClaims,
  isHealthyDespite,
  type LoginFailure,
  type LoginSample,
  longestDowntimeMs,
  type StatusSample,
} from "./verdict.ts";

/** The times from 0 to `seconds`, in milliseconds. */
function everySecond(seconds: number): number[] {
  return Array.from({ length: seconds + 1 }, (_, second) => second * 1000);
}

/** One status per second for 20 seconds, each with the same claim, while `streamingStandbys` in fact stream. */
function constantStatus(
  { isWritable, spareNodes, streamingStandbys }: { isWritable: boolean; spareNodes: number; streamingStandbys: number },
): StatusSample[] {
  const claim = { isWritable, spareNodes, text: isWritable ? "Writable" : "Not writable" };
  return everySecond(20).map((atMs) => ({ atMs, claim, receivers: streamingStandbys, isHealthy: false }));
}

const CLAIMS_WRITABLE = constantStatus({ isWritable: true, spareNodes: 1, streamingStandbys: 2 });
const CLAIMS_NOT_WRITABLE = constantStatus({ isWritable: false, spareNodes: 0, streamingStandbys: 2 });

/** The times of acknowledged writes: one per second, up to and including `lastSecond`. */
function writesUntil(lastSecond: number): number[] {
  return everySecond(lastSecond);
}

/** One status per second for 30 seconds, which is Healthy up to and including `lastSecond`. */
function healthyUntil(lastSecond: number): StatusSample[] {
  return everySecond(30).map((atMs) => ({ atMs, claim: null, receivers: 2, isHealthy: atMs <= lastSecond * 1000 }));
}

/** One login per second for 30 seconds. */
function loginsFailing(fails: (second: number) => boolean): LoginSample[] {
  return everySecond(30).map((atMs) => ({ atMs, hasFailed: fails(atMs / 1000) }));
}

/** By default a timeout, which has no SQLSTATE, at a router that both the client and the cluster can reach. */
function loginFailure(overrides: Partial<LoginFailure>): LoginFailure {
  return { code: "", isHostReachable: true, isInContact: true, ...overrides };
}

Deno.test("findFalseClaims() accepts a writable status while writes succeed", () => {
  assertEquals(findFalseClaims(CLAIMS_WRITABLE, writesUntil(20)), []);
});

Deno.test("findFalseClaims() tolerates a writable status without writes for less than ten seconds", () => {
  // The status is wrong from second 11 to second 20.
  assertEquals(findFalseClaims(CLAIMS_WRITABLE, writesUntil(10)), []);
});

Deno.test("findFalseClaims() reports a writable status without writes for ten seconds", () => {
  // The status is wrong from second 10 to second 20.
  const falseClaims = findFalseClaims(CLAIMS_WRITABLE, writesUntil(9));

  assertEquals(falseClaims, ['The status said "Writable" while no write succeeded']);
});

Deno.test("findFalseClaims() tolerates writes under an unwritable status for less than ten seconds", () => {
  assertEquals(findFalseClaims(CLAIMS_NOT_WRITABLE, writesUntil(9)), []);
});

Deno.test("findFalseClaims() reports writes under an unwritable status for ten seconds", () => {
  const falseClaims = findFalseClaims(CLAIMS_NOT_WRITABLE, writesUntil(10));

  assertEquals(falseClaims, ['The status said "Not writable" while writes succeeded']);
});

Deno.test("findFalseClaims() accepts one streaming standby if the status claims no spare node", () => {
  const statuses = constantStatus({ isWritable: true, spareNodes: 0, streamingStandbys: 1 });

  assertEquals(findFalseClaims(statuses, writesUntil(20)), []);
});

Deno.test("findFalseClaims() reports the claim of a spare node with fewer than two streaming standbys", () => {
  const statuses = constantStatus({ isWritable: true, spareNodes: 1, streamingStandbys: 1 });

  const falseClaims = findFalseClaims(statuses, writesUntil(20));

  assertEquals(falseClaims, ['The status said "Writable" while too few standbys were streaming']);
});

Deno.test("isHealthyDespite() is false while logins have failed for less than 15 seconds", () => {
  // The last login is at second 30.
  const logins = loginsFailing((second) => second >= 16);

  assertEquals(isHealthyDespite(healthyUntil(30), logins), false);
});

Deno.test("isHealthyDespite() is true once logins have failed for 15 seconds", () => {
  const logins = loginsFailing((second) => second >= 15);

  assertEquals(isHealthyDespite(healthyUntil(30), logins), true);
});

Deno.test("isHealthyDespite() gives the status less than 15 seconds to notice failing logins", () => {
  const logins = loginsFailing(() => true);

  assertEquals(isHealthyDespite(healthyUntil(14), logins), false);
  assertEquals(isHealthyDespite(healthyUntil(15), logins), true);
});

Deno.test("isHealthyDespite() restarts the 15 seconds at each successful login", () => {
  const successfulSeconds = [0, 15, 30];
  const logins = loginsFailing((second) => !successfulSeconds.includes(second));

  assertEquals(isHealthyDespite(healthyUntil(30), logins), false);
});

Deno.test("contradictsHealthy() is true for a login that the cluster fails to serve", () => {
  const sqlStates = {
    "a timeout": "",
    "an unreachable primary": "08006",
    "no quorum": "57P03",
    "too many connections": "53300",
  };

  for (const [cause, code] of Object.entries(sqlStates)) {
    assertEquals(contradictsHealthy(loginFailure({ code })), true, cause);
  }
});

Deno.test("contradictsHealthy() is false for a login that the user's own rules reject", () => {
  const sqlStates = {
    "a wrong password": "28P01",
    "a pg_hba rule": "28000",
    "a revoked CONNECT": "42501",
    "a login trigger": "P0001",
  };

  for (const [cause, code] of Object.entries(sqlStates)) {
    assertEquals(contradictsHealthy(loginFailure({ code })), false, cause);
  }
});

Deno.test("contradictsHealthy() is false if the client cannot reach the router's host", () => {
  assertEquals(contradictsHealthy(loginFailure({ isHostReachable: false })), false);
});

Deno.test("contradictsHealthy() is false if the router has lost contact with the cluster", () => {
  const cannotConnectNow = "57P03";

  assertEquals(contradictsHealthy(loginFailure({ code: cannotConnectNow, isInContact: false })), false);
});

/**
 * Two failovers, one standby that was cloned again, and the loss of all client sessions. The loss of only those on a
 * "standby" is a smaller impact.
 */
const HEAVY_IMPACT = { failovers: 2, clones: 1, sessions: "all" } as const;

Deno.test("findExcessImpact() accepts exactly the allowed impact", () => {
  const allowed = HEAVY_IMPACT;

  assertEquals(findExcessImpact(HEAVY_IMPACT, allowed), []);
});

Deno.test("findExcessImpact() accepts less than the allowed impact", () => {
  const allowed = HEAVY_IMPACT;

  assertEquals(findExcessImpact({ failovers: 0, clones: 0, sessions: "standby" }, allowed), []);
});

Deno.test("findExcessImpact() allows no impact by default", () => {
  const excess = findExcessImpact(HEAVY_IMPACT, {});

  assertEquals(excess, [
    "Failovers: 2, expected at most 0",
    "Clones: 1, expected at most 0",
    "Sessions lost: all, expected none",
  ]);
});

Deno.test("findExcessImpact() reports only the kinds of impact that exceed their limit", () => {
  const allowed = { failovers: 1, clones: 1, sessions: "standby" } as const;

  const excess = findExcessImpact(HEAVY_IMPACT, allowed);

  assertEquals(excess, ["Failovers: 2, expected at most 1", "Sessions lost: all, expected standby"]);
});

Deno.test("longestDowntimeMs() is the longest time between two acknowledged writes", () => {
  const writeTimesMs = [9000, 9100, 12_000, 12_100];

  assertEquals(longestDowntimeMs(writeTimesMs), 12_000 - 9100);
});
