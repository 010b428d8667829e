/**
 * The router's statistics. Each loop counts on its own, and the main thread merges the counts on request.
 *
 * @module
 */
import type { Epoch, MemberId } from "../../../pg/cluster/mod.ts";

/** The number of sessions that use one port and one server. */
export interface SessionCount {
  readonly port: "read_write" | "read_only";
  readonly node: MemberId;
  readonly role: "primary" | "standby";
  readonly epoch: Epoch;
  readonly count: number;
}

/** The statistics of a loop or a router. The schema of `GET /v1/router` describes each field. */
export type RouterStats = Readonly<{
  threads: readonly number[];
  drained: boolean;
  has_quorum: boolean;
  epoch: Epoch;
  waiting_reason: string | null;
  sessions: readonly SessionCount[];
  connecting: number;
  waiting: number;
  longest_wait_ms: number;
  accepted: number;
  refused: Readonly<Record<string, number>>;
  terminated: Readonly<Record<string, number>>;
  moved: number;
  pending_cancels: number;
  delayed_cancels: number;
  dropped_cancels: number;
  bytes_from_clients: number;
  bytes_from_servers: number;
}>;

/** The reasons for refusing a client, as counted in the statistics. */
export const CLIENT_REFUSAL_REASONS = [
  /** No primary or readable node became available in time. */
  "wait_timeout",
  /** The waiting room is full. */
  "waiting_full",
  /** pg_hba.conf rejects the client's real address. */
  "not_allowed",
  /** PostgreSQL uses TLS, the router cannot, and passthrough is not configured. */
  "no_certificate",
  /** Too many concurrent logins, or too many connections from one address that have not logged in. */
  "logins_full",
  /** Too many sessions, or no file descriptor for another. */
  "too_many",
  /** The node could not be reached in time. */
  "unreachable",
  /** Not a PostgreSQL client. */
  "bad_startup",
  /** No startup packet arrived in time. */
  "startup_timeout",
] as const;

export type ClientRefusalReason = typeof CLIENT_REFUSAL_REASONS[number];

/** The reasons for which the router ends an established session. */
export const SESSION_END_REASONS = [
  /** The session's epoch has ended, or its standby is being promoted. */
  "primary_changed",
  /** The idle timeout expired. */
  "idle",
  /** The stall timeout expired, or one side has vanished while data was on its way to it. */
  "stalled",
  /** A commit's wait for standbys was cancelled, so the client must not see it succeed. */
  "cancelled_wait",
  /** A planned stop came, and the session could not move to another server. */
  "not_moved",
  /** The session had moved, and then relied on something that a move does not keep. */
  "lost_state",
  /** The router was about to stop. */
  "shutdown",
] as const;

export type SessionEndReason = typeof SESSION_END_REASONS[number];

/** Adds up the counts of the items that have the same key. */
export function sumCounts<T extends { readonly count: number }>(items: readonly T[], keyOf: (item: T) => string): T[] {
  return [...Map.groupBy(items, keyOf).values()].map((same) =>
    same.reduce((sum, { count }) => ({ ...sum, count: sum.count + count }))
  );
}

/** Returns one count for each combination of port, node and epoch. */
export function sumSessions(counts: readonly SessionCount[]): readonly SessionCount[] {
  return sumCounts(counts, ({ port, node, epoch }) => `${port} ${node} ${epoch}`);
}

/** Merges the statistics of all loops. `parts` must not be empty. */
export function mergeStats(parts: readonly RouterStats[]): RouterStats {
  return parts.reduce((total, part) => ({
    ...addUp(total, part),
    epoch: total.epoch,
    // Only the first loop listens, so only that is ever drained.
    drained: total.drained || part.drained,
    has_quorum: total.has_quorum && part.has_quorum,
    sessions: sumSessions([...total.sessions, ...part.sessions]),
    longest_wait_ms: Math.max(total.longest_wait_ms, part.longest_wait_ms),
    refused: addUp(total.refused, part.refused),
    terminated: addUp(total.terminated, part.terminated),
  }));
}

/** Adds up the fields that are numbers, and takes the rest from the first. */
function addUp<T extends Record<string, unknown>>(total: T, part: T): T {
  const sums: Record<string, number> = {};
  for (const [key, value] of Object.entries(total)) {
    if (typeof value === "number") sums[key] = value + Number(part[key]);
  }
  return { ...total, ...sums };
}
