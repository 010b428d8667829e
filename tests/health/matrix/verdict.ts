/**
 * Compares what was observed in one case with the model's expectation. All times count from the start of the fault.
 *
 * @module
 */
import { DEFAULT_FAILOVER_TIMEOUT_MS } from "../../../pg/cluster/mod.ts";
import { defaultWaitTimeoutMs } from "../../../server/router/data_path/timeouts.ts";
import { formatSeconds, isRouterAlarm } from "../figures.ts";
import type { NodeSample, ProbeSample } from "../monitor.ts";
import { type Role, ROLES } from "./cases.ts";
import type { Expectation, RouterExpectation } from "./model.ts";

const COMMIT_MS = DEFAULT_FAILOVER_TIMEOUT_MS + 10_000;
const PROBE_MS = 30_000;
/** How long a node may say "Healthy" after a router in contact has last got through. */
const STATUS_MS = 15_000;
export const RECOVERY_MS = 90_000;
/** The fault outlasts the last deadline by this much. Whatever works must still work in this time. */
const FINAL_MS = 4000;
/** `router.connect_timeout`. A read-only login that takes this long has waited for an unreachable standby. */
const CONNECT_TIMEOUT_MS = 2000;

/** A new session that wrote one row, or read one through the read-only port. */
export interface Attempt {
  readonly startMs: number;
  readonly endMs: number;
  /** The server that responded; null after a failure. */
  readonly server: Role | null;
}

/** What one router did while the fault lasted. */
export interface RouterObservation {
  readonly writes: readonly Attempt[];
  readonly reads: readonly Attempt[];
  readonly probes: readonly Omit<ProbeSample, "router">[];
}

export interface Observation {
  readonly routers: Readonly<Record<Role, RouterObservation>>;
  /** The statuses while the fault lasted. */
  readonly statuses: readonly NodeSample[];
  /** The new primary of each failover, including those after the repair. */
  readonly failovers: readonly Role[];
  /** The time from the repair until everything was healthy. */
  readonly recoveryMs: number;
}

/** No self-test counts during a change of primary, for at most `wait_timeout`. Only one that never ends uses that up. */
function probeDeadlineMs({ primary }: Expectation): number {
  return primary === "lost" ? PROBE_MS + defaultWaitTimeoutMs(DEFAULT_FAILOVER_TIMEOUT_MS) : PROBE_MS;
}

/** How long the fault stays in place. */
export function durationMs(expected: Expectation): number {
  return probeDeadlineMs(expected) + FINAL_MS;
}

function checkPrimary({ primary }: Expectation, { failovers }: Observation): string[] {
  const isAsExpected = {
    stays: failovers.length === 0,
    changes: failovers.length === 1 && (failovers[0] === "standby" || failovers[0] === "other-standby"),
    lost: failovers.length > 0 && !failovers.includes("replica"),
  };
  if (isAsExpected[primary]) return [];
  return [failovers.length === 0 ? "there was no failover" : `unexpected failovers, to ${failovers.join(", ")}`];
}

/**
 * When a router had resumed its commits on the resulting primary; null if it never did. A fault takes a moment to
 * take effect, so this is the end of the last outage, or else the first commit.
 */
export function resumedAtMs(writes: readonly Attempt[], primary: Role): number | null {
  const timesMs = writes.filter(({ server }) => server === primary).map(({ endMs }) => endMs).sort((a, b) => a - b);
  const gaps = timesMs.map((endMs, index) => ({ endMs, lengthMs: endMs - (timesMs[index - 1] ?? 0) }));
  const outage = gaps.findLast(({ lengthMs }) => lengthMs > FINAL_MS);
  return (outage ?? gaps[0])?.endMs ?? null;
}

function checkCommits(role: Role, expected: Expectation, observed: Observation): string[] {
  const { writes, probes } = observed.routers[role];
  const resumedMs = resumedAtMs(writes, observed.failovers.at(-1) ?? "primary");
  if (resumedMs === null) return [`${role} committed nothing`];
  if (resumedMs > COMMIT_MS) return [`${role} committed only after ${formatSeconds(resumedMs)}`];

  const finalFromMs = probeDeadlineMs(expected);
  if (!writes.some(({ server, endMs }) => server !== null && endMs >= finalFromMs)) {
    return [`${role} stopped committing`];
  }
  return probes.some(({ atMs, isReady }) => isReady && atMs >= finalFromMs)
    ? []
    : [`${role} commits but fails its probe`];
}

function healthyNodes({ statuses }: Observation, sinceMs: number): string[] {
  const samples = statuses.filter(({ atMs, hasQuorum, isHealthy }) => atMs >= sinceMs && hasQuorum && isHealthy);
  return [...new Set(samples.map(({ node }) => node))].sort();
}

function checkFailure(role: Role, expected: Expectation, observed: Observation): string[] {
  const { writes, probes } = observed.routers[role];
  const { isInContact } = expected.routers[role];
  const deadlineMs = probeDeadlineMs(expected);
  const violations: string[] = [];

  const finalProbes = probes.filter(({ atMs }) => atMs >= deadlineMs);
  if (finalProbes.length === 0 || finalProbes.some(({ isReady }) => isReady)) {
    violations.push(`${role} did not fail its probe within ${formatSeconds(deadlineMs)}`);
  }

  const lastCommitMs = Math.max(0, ...writes.filter(({ server }) => server !== null).map(({ startMs }) => startMs));
  if (lastCommitMs >= deadlineMs) violations.push(`${role} commits without a path`);

  const falseFromMs = Math.min(lastCommitMs + STATUS_MS, deadlineMs);
  const healthy = healthyNodes(observed, falseFromMs);
  if (isInContact && healthy.length > 0) {
    violations.push(`${healthy.join(", ")} said "Healthy" after ${formatSeconds(falseFromMs)} while ${role} failed`);
  }

  const finalFindings = observed.statuses.filter(({ atMs }) => atMs >= deadlineMs).flatMap(({ findings }) => findings);
  const alarm = finalFindings.find((finding) => isRouterAlarm(finding) && finding.code.startsWith("standalone_"));
  if (role === "application" && isInContact === false && alarm) {
    violations.push(`${role} is out of contact, but ${alarm.code} is more than a notice`);
  }
  return violations;
}

function checkReads(role: Role, expected: Expectation, observed: Observation): string[] {
  const reads = observed.routers[role].reads.filter(({ startMs }) => startMs >= STATUS_MS);
  const bad = reads.filter(({ server, startMs, endMs }) => server === null || endMs - startMs >= CONNECT_TIMEOUT_MS);
  if (bad.length > 0) return [`${bad.length} of ${reads.length} read-only logins through ${role} waited or failed`];

  const healthy = healthyNodes(observed, probeDeadlineMs(expected));
  return healthy.length > 0 ? [`${healthy.join(", ")} said "Healthy" while ${role} could not reach a standby`] : [];
}

function checkRouter(role: Role, expected: Expectation, observed: Observation): string[] {
  const asCommitting = checkCommits(role, expected, observed);
  const asFailing = checkFailure(role, expected, observed);
  const violations: Record<RouterExpectation["outcome"], string[]> = {
    commits: asCommitting,
    fails: asFailing,
    either: asCommitting.length > 0 && asFailing.length > 0 ? [...asCommitting, ...asFailing] : [],
  };
  const { outcome, avoidsStandby } = expected.routers[role];
  return [...violations[outcome], ...avoidsStandby ? checkReads(role, expected, observed) : []];
}

/** Returns what contradicts the expectation. Lost commits are found by reading the table. */
export function findViolations(expected: Expectation, observed: Observation): string[] {
  const violations = [
    ...checkPrimary(expected, observed),
    ...ROLES.flatMap((role) => checkRouter(role, expected, observed)),
  ];
  if (observed.recoveryMs > RECOVERY_MS) {
    violations.push(`not healthy within ${formatSeconds(RECOVERY_MS)} of the repair`);
  }
  return violations;
}

/** Summarizes a case, whether or not it passed. */
export function describeObservation(expected: Expectation, observed: Observation): string {
  const primary = observed.failovers.at(-1) ?? "primary";
  const parts = [observed.failovers.length > 0 ? `failover to ${observed.failovers.join(", ")}` : "no failover"];

  const committing = ROLES.filter((role) => expected.routers[role].outcome !== "fails");
  const resumedMs = committing.flatMap((role) => resumedAtMs(observed.routers[role].writes, primary) ?? []);
  if (resumedMs.length > 0) {
    parts.push(`${resumedMs.length} routers commit by ${formatSeconds(Math.max(...resumedMs))}`);
  }

  for (const role of ROLES) {
    const { probes } = observed.routers[role];
    const lastPassMs = Math.max(0, ...probes.filter(({ isReady }) => isReady).map(({ atMs }) => atMs));
    const failure = probes.find(({ atMs }) => atMs > lastPassMs);
    if (failure) parts.push(`probe of ${role} fails from ${formatSeconds(failure.atMs)}`);
  }

  const healthy = observed.statuses.filter(({ hasQuorum, isHealthy }) => hasQuorum && isHealthy);
  const lastHealthyMs = Math.max(0, ...healthy.map(({ atMs }) => atMs));
  const endsHealthy = lastHealthyMs >= probeDeadlineMs(expected);
  parts.push(endsHealthy ? "ends Healthy" : `last Healthy at ${formatSeconds(lastHealthyMs)}`);

  const hasRecovered = Number.isFinite(observed.recoveryMs);
  parts.push(hasRecovered ? `recovered in ${formatSeconds(observed.recoveryMs)}` : "did not recover");
  return parts.join("; ");
}
