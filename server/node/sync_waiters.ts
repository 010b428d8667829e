import { type Clock, pause } from "../../base/mod.ts";
import type { LocalPostgres } from "../postgres/mod.ts";

/** The timeout of the query for waiting backends. */
const QUERY_TIMEOUT_MS = 500;
/** The minimum interval between queries. Router clients can trigger any number of requests, so these share a query. */
const QUERY_INTERVAL_MS = 20;

/** Finds the pids of the local backends that wait for synchronous replication. */
export type FindSyncWaiters = () => Promise<ReadonlySet<number>>;

/**
 * Creates the lookup of backends that wait for synchronous replication. Each caller gets the result of a query that
 * started after its call, on a dedicated connection.
 *
 * @param local This node's PostgreSQL; null where it has none.
 * @param clock The time source.
 */
export function createSyncWaiterLookup(
  local: LocalPostgres | null,
  clock: Clock,
): FindSyncWaiters {
  let next: Promise<ReadonlySet<number>> | null = null;
  let current: Promise<unknown> = Promise.resolve();
  let lookedMs = -Infinity;

  async function lookAfter(
    former: Promise<unknown>,
  ): Promise<ReadonlySet<number>> {
    await former;
    const pauseMs = lookedMs + QUERY_INTERVAL_MS - clock.nowMs();
    if (pauseMs > 0) {
      await pause(clock, pauseMs);
    }
    next = null;
    lookedMs = clock.nowMs();
    return await querySyncWaiters(local);
  }

  return () => {
    if (next) return next;
    next = lookAfter(current);
    current = next.catch(() => {});
    return next;
  };
}

async function querySyncWaiters(
  local: LocalPostgres | null,
): Promise<ReadonlySet<number>> {
  if (!local) return new Set();
  const rows = await local.instance.query<{ pid: number }>(
    "select pid from pg_catalog.pg_stat_activity where wait_event = 'SyncRep'",
    [],
    { timeoutMs: QUERY_TIMEOUT_MS, connection: "waits" },
  );
  return new Set(rows.map(({ pid }) => pid));
}
