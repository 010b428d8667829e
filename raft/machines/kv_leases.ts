import type { ByteString } from "./byte_string.ts";

/**
 * The most that one tick advances the lease clock. A tick's interval may have started this long before a grant that
 * precedes it in the log, so every lease is extended by this much.
 */
export const MAX_TICK_MS = 1000;
/** The maximum number of leases. */
export const MAX_LEASES = 10_000;
/** The maximum number of leases that one tick expires. The next tick continues. */
const MAX_EXPIRED_AT_ONCE = 100;
/** The maximum TTL, as in etcd. */
export const MAX_LEASE_TTL_MS = 9_000_000_000_000;

/** A lease. Its keys are deleted when it expires or is revoked. */
export interface KvLease {
  readonly id: number;
  readonly ttlMs: number;
  /** When the lease expires unless renewed, by the lease clock. */
  readonly deadlineMs: number;
  readonly keys: ReadonlySet<ByteString>;
}

interface Lease extends KvLease {
  deadlineMs: number;
  readonly keys: Set<ByteString>;
}

/**
 * A store's leases and the lease clock. Only tick entries advance the clock, and only if it still equals their
 * `fromMs`. So no interval is counted twice, even across leaders, and the clock never runs ahead of real time.
 */
export interface KvLeases {
  clockMs: number;
  readonly byId: Map<number, Lease>;
}

/**
 * Makes a table without leases.
 *
 * @param clockMs The clock.
 * @returns The table.
 */
export function createKvLeases(clockMs = 0): KvLeases {
  return { clockMs, byId: new Map() };
}

/**
 * Adds a lease, or renews an existing one.
 *
 * @param leases The lease table.
 * @param id The lease's id.
 * @param ttlMs The TTL.
 */
export function startLease(leases: KvLeases, id: number, ttlMs: number): void {
  const deadlineMs = leases.clockMs + ttlMs + MAX_TICK_MS;
  const lease = leases.byId.get(id);
  if (lease) lease.deadlineMs = deadlineMs;
  else leases.byId.set(id, { id, ttlMs, deadlineMs, keys: new Set() });
}

/**
 * Restores a lease from a snapshot.
 *
 * @param leases The lease table.
 * @param lease The lease; its keys come with their records.
 */
export function restoreLease(
  leases: KvLeases,
  { id, ttlMs, deadlineMs }: Omit<KvLease, "keys">,
): void {
  leases.byId.set(id, { id, ttlMs, deadlineMs, keys: new Set() });
}

/**
 * Moves a key from one lease to another.
 *
 * @param leases The lease table.
 * @param key The key.
 * @param from The old lease; 0 for none.
 * @param to The new lease; 0 for none.
 * @returns False if the new lease does not exist.
 */
export function moveKeyToLease(
  leases: KvLeases,
  key: ByteString,
  from: number,
  to: number,
): boolean {
  if (from !== 0) leases.byId.get(from)?.keys.delete(key);
  if (to === 0) return true;
  return leases.byId.get(to)?.keys.add(key) !== undefined;
}

/**
 * Advances the lease clock if it still equals `fromMs`.
 *
 * @param leases The lease table.
 * @param fromMs The clock at the beginning of the measurement.
 * @param byMs The elapsed time.
 * @returns The expired leases, in order of expiry.
 */
export function tickLeases(
  leases: KvLeases,
  fromMs: number,
  byMs: number,
): KvLease[] {
  if (leases.clockMs !== fromMs) return [];
  leases.clockMs += Math.min(byMs, MAX_TICK_MS);
  const ended: KvLease[] = [];
  for (const lease of leases.byId.values()) {
    if (lease.deadlineMs <= leases.clockMs) ended.push(lease);
  }
  ended.sort((a, b) => a.deadlineMs - b.deadlineMs || a.id - b.id);
  return ended.slice(0, MAX_EXPIRED_AT_ONCE);
}

/**
 * Returns a lease's guaranteed remaining TTL.
 *
 * @param leases The lease table.
 * @param id The lease's id.
 * @returns The time; 0 when there is no such lease.
 */
export function leaseRemainingMs(leases: KvLeases, id: number): number {
  const deadlineMs = leases.byId.get(id)?.deadlineMs ?? 0;
  return Math.max(0, deadlineMs - leases.clockMs - MAX_TICK_MS);
}
