/**
 * The queries that a node runs on its own PostgreSQL on behalf of routers and of `GET /v1/router/risks`.
 *
 * @module
 */
import { type Clock, messageOf } from "../../../base/mod.ts";
import type { Instance } from "../../../pg/instance/mod.ts";
import type { JsonOf } from "../../platform/http/contract.ts";
import type { DatabaseSearch } from "./database_search.ts";
import type { MOVE_RISKS_RESPONSE } from "../schemas.ts";

const QUERY_TIMEOUT_MS = 500;
/** After this time no further database is examined. The caller waits four seconds, and can request the rest. */
const RISKS_BUDGET_MS = 1500;
const MAX_LISTED = 200;

function queryBriefly<T>(instance: Instance, text: string, ...params: string[]): Promise<T[]> {
  return instance.query<T>(text, params, { timeoutMs: QUERY_TIMEOUT_MS, connection: "auxiliary" });
}

/** Returns a role's stored password; null if it has none. */
export async function queryPasswordVerifier(instance: Instance, user: string): Promise<string | null> {
  const [row] = await queryBriefly<{ verifier: string | null }>(
    instance,
    "select rolpassword as verifier from pg_catalog.pg_authid where rolname = $1",
    user,
  );
  return row?.verifier ?? null;
}

/** Returns the process IDs of the backends that wait for standbys. */
export async function querySyncWaiters(instance: Instance): Promise<number[]> {
  const text = "select pid from pg_catalog.pg_stat_activity where wait_event = 'SyncRep'";
  return (await queryBriefly<{ pid: number }>(instance, text)).map(({ pid }) => pid);
}

/**
 * The unlogged relations that a change of primary would empty, and what keeps all sessions of a database from moving.
 */
export type MoveRisks = JsonOf<typeof MOVE_RISKS_RESPONSE>;

const DATABASES =
  "select datname as name from pg_catalog.pg_database where datallowconn and not datname operator(pg_catalog.=) 'template1' and datname operator(pg_catalog.>=) $1::pg_catalog.name order by 1";

/** Examines the databases of a primary in the order of their names, beginning at `from`. */
export async function queryMoveRisks(
  instance: Instance,
  search: DatabaseSearch,
  clock: Clock,
  from: string,
): Promise<MoveRisks> {
  let next: string | null = null;
  const deadlineMs = clock.nowMs() + RISKS_BUDGET_MS;
  const unlogged: MoveRisks["unlogged"][number][] = [];
  const blockers: MoveRisks["obstacles"][number][] = [];
  const unexamined: MoveRisks["unexamined"][number][] = [];

  const databases = await instance.query<{ name: string }>(DATABASES, [from], { connection: "auxiliary" });
  for (const { name: database } of databases) {
    // Always examine `from`, so that repeated calls make progress.
    if (database !== from && clock.nowMs() > deadlineMs) {
      next = database;
      break;
    }
    try {
      const facts = await search.run(database);
      blockers.push(...facts.obstacles.map(({ reason, text }) => ({ database, reason, text })));
      for (const [relation, parts] of Map.groupBy(facts.unlogged, ({ name }) => name)) {
        const bytes = parts.reduce((sum, part) => sum + part.bytes, 0);
        if (bytes === 0) continue;
        unlogged.push({ database, relation, bytes, cache: parts.some(({ isCache }) => isCache) });
      }
    } catch (error) {
      // One database that can't be searched must not hide the others.
      unexamined.push({ database, why: messageOf(error) });
    }
  }
  return {
    unlogged: unlogged.toSorted((a, b) => b.bytes - a.bytes).slice(0, MAX_LISTED),
    obstacles: blockers.slice(0, MAX_LISTED),
    unexamined: unexamined.slice(0, MAX_LISTED),
    next,
  };
}
