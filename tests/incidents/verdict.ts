/**
 * The criteria by which all incidents are judged, as pure functions of what was observed.
 *
 * @module
 */
import { verdictOf } from "../../cli/ctl/observe/status.ts";
import type { ClusterJson } from "../../server/status/schemas.ts";
import type { Impact } from "./incident.ts";

/** What one node's status claimed at a moment, and what was true. */
export interface StatusSample {
  readonly atMs: number;
  /** Null if the node did not respond, or made no claim that the writes can contradict. */
  readonly claim: { readonly isWritable: boolean; readonly spareNodes: number; readonly text: string } | null;
  /** How many running hosts had a WAL receiver. */
  readonly receivers: number;
  /** Whether `pgraft ctl status` would have said "Healthy". */
  readonly isHealthy: boolean;
}

/** One attempt of a new client to log in through a router. */
export interface LoginSample {
  /** When the attempt began. */
  readonly atMs: number;
  /** Whether it failed in a way that "Healthy" excludes. See {@linkcode contradictsHealthy}. */
  readonly hasFailed: boolean;
}

/** What is known about a login that did not reach the primary. */
export interface LoginFailure {
  /** The SQLSTATE; empty if there was none, as after a timeout. */
  readonly code: string;
  /** Whether the router's host answered a TCP connection of the client, if only by refusing it. */
  readonly isHostReachable: boolean;
  /** Whether the router's node was running, or the standalone router was and could connect to a node's API. */
  readonly isInContact: boolean;
}

/** The status is based on periodic checks, so it counts as false only if it is wrong for this long. */
const STATUS_GRACE_MS = 10_000;
/** "Healthy" is false once the logins through a router have failed for this long. */
const LOGIN_GRACE_MS = 15_000;
/** Writes are considered to work at a moment if one was acknowledged this recently. */
const RECENT_WRITE_MS = 1000;
/**
 * The SQLSTATEs of the user's own doing: a password or a pg_hba rule (class 28), a privilege, a database that is missing
 * or allows no connections, and a trigger's exception (class P0).
 */
const USERS_ERRORS = /^(?:28...|42501|3D000|55000|P0...)$/;
const SESSION_LOSSES: readonly Impact["sessions"][] = ["none", "standby", "all"];

/** Whether the verdict of `pgraft ctl status` is "Healthy". A warning ends that, as a problem does. */
export function saysHealthy(status: ClusterJson): boolean {
  return verdictOf(status) === "Healthy";
}

/**
 * Whether a failed login contradicts the definition of "Healthy" in the guarantees. That says nothing about the network
 * between a client and its router, about what the user's rules refuse, or about a router that has lost contact.
 */
export function contradictsHealthy({ code, isHostReachable, isInContact }: LoginFailure): boolean {
  return isHostReachable && isInContact && !USERS_ERRORS.test(code);
}

/** Returns the false claims of one node. `ackTimesMs` are the times at which clients' writes were acknowledged. */
export function findFalseClaims(samples: readonly StatusSample[], ackTimesMs: readonly number[]): string[] {
  const hasWrites = (atMs: number, spanMs: number): boolean =>
    ackTimesMs.some((ms) => ms <= atMs && ms > atMs - spanMs);
  const contradictions: Record<string, (sample: StatusSample, sincePreviousMs: number) => boolean> = {
    "no write succeeded": ({ claim, atMs }, spanMs) => claim?.isWritable === true && !hasWrites(atMs, spanMs),
    "writes succeeded": ({ claim, atMs }) => claim?.isWritable === false && hasWrites(atMs, RECENT_WRITE_MS),
    "too few standbys were streaming": ({ claim, receivers }) => claim !== null && receivers < 2 * claim.spareNodes,
  };
  return Object.entries(contradictions).flatMap(([truth, isContradicted]) => {
    let sinceMs: number | null = null;
    for (const [index, sample] of samples.entries()) {
      const sincePreviousMs = sample.atMs - (samples[index - 1]?.atMs ?? -Infinity);
      sinceMs = isContradicted(sample, sincePreviousMs) ? sinceMs ?? sample.atMs : null;
      if (sinceMs !== null && sample.atMs - sinceMs >= STATUS_GRACE_MS) {
        return [`The status said "${sample.claim?.text}" while ${truth}`];
      }
    }
    return [];
  });
}

/**
 * Whether a node said "Healthy" although the logins through one router had been failing for too long. The next login
 * must have failed too, or the status may only have been the first to notice the recovery.
 */
export function isHealthyDespite(samples: readonly StatusSample[], logins: readonly LoginSample[]): boolean {
  let failingSinceMs: number | null = null;
  for (const { atMs, hasFailed } of logins) {
    failingSinceMs = hasFailed ? failingSinceMs ?? atMs : null;
    if (failingSinceMs === null) continue;

    const falseFromMs = failingSinceMs + LOGIN_GRACE_MS;
    if (samples.some((sample) => sample.isHealthy && sample.atMs >= falseFromMs && sample.atMs <= atMs)) return true;
  }
  return false;
}

/** Returns the failovers, clones and session losses that the expected outcome does not name. */
export function findExcessImpact(observed: Impact, allowed: Partial<Impact>): string[] {
  const { failovers = 0, clones = 0, sessions = "none" } = allowed;
  const excess: string[] = [];
  if (observed.failovers > failovers) excess.push(`Failovers: ${observed.failovers}, expected at most ${failovers}`);
  if (observed.clones > clones) excess.push(`Clones: ${observed.clones}, expected at most ${clones}`);
  if (SESSION_LOSSES.indexOf(observed.sessions) > SESSION_LOSSES.indexOf(sessions)) {
    excess.push(`Sessions lost: ${observed.sessions}, expected ${sessions}`);
  }
  return excess;
}

/** The longest time between two acknowledged writes. */
export function longestDowntimeMs(ackTimesMs: readonly number[]): number {
  return ackTimesMs.reduce((longest, ms, index) => Math.max(longest, ms - (ackTimesMs[index - 1] ?? ms)), 0);
}
