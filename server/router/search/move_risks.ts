/**
 * Summarizes the searches of all databases for `GET /v1/router/risks`, so that an operator learns before a switchover
 * what it would lose.
 *
 * @module
 */
import { type Clock, messageOf } from "../../../base/mod.ts";
import type { Instance } from "../../../pg/instance/mod.ts";
import type { JsonOf } from "../../platform/http/contract.ts";
import type { UnloggedRelation } from "../data_path/scripts/database_facts.ts";
import type { DatabaseSearch } from "./database_search.ts";
import type { MOVE_RISKS_RESPONSE } from "./schemas.ts";

/** After this time no further database is examined. The caller waits four seconds, and can request the rest. */
const RISKS_BUDGET_MS = 1500;
const MAX_LISTED = 200;

/**
 * The unlogged relations that a change of primary would empty, and what keeps all sessions of a database from moving.
 */
export type MoveRisks = JsonOf<typeof MOVE_RISKS_RESPONSE>;

const DATABASES = `select datname as name from pg_catalog.pg_database
  where datallowconn and not datname operator(pg_catalog.=) 'template1'
    and datname operator(pg_catalog.>=) $1::pg_catalog.name
  order by 1`;

/**
 * Examines the databases of a primary in the order of their names, beginning at `from`. If time runs out, the result's
 * `next` is the `from` of the following call. It is null after the last database.
 */
export async function queryMoveRisks(
  instance: Instance,
  search: DatabaseSearch,
  clock: Clock,
  from: string,
): Promise<MoveRisks> {
  let next: string | null = null;
  const deadlineMs = clock.nowMs() + RISKS_BUDGET_MS;
  const unlogged: MoveRisks["unlogged"][number][] = [];
  const blockers: MoveRisks["migration_blockers"][number][] = [];
  const unchecked: MoveRisks["unchecked"][number][] = [];

  const databases = await instance.query<{ name: string }>(DATABASES, [from], { connection: "auxiliary" });
  for (const database of databases.map(({ name }) => name)) {
    // Always examine `from`, so that repeated calls make progress.
    if (database !== from && clock.nowMs() > deadlineMs) {
      next = database;
      break;
    }
    try {
      const facts = await search.run(database);
      blockers.push(...facts.blockers.map(({ reason, text }) => ({ database, reason, text })));
      unlogged.push(...nonEmptyRelations(database, facts.unlogged));
    } catch (error) {
      // One database that can't be searched must not hide the others.
      unchecked.push({ database, reason: messageOf(error) });
    }
  }
  return {
    unlogged: unlogged.toSorted((a, b) => b.bytes - a.bytes).slice(0, MAX_LISTED),
    migration_blockers: blockers.slice(0, MAX_LISTED),
    unchecked: unchecked.slice(0, MAX_LISTED),
    next_database: next,
  };
}

/** Sums the sizes of the relations that share a name, as a table and its sequences do, and omits the empty ones. */
function nonEmptyRelations(database: string, relations: readonly UnloggedRelation[]): MoveRisks["unlogged"] {
  const totals = [...Map.groupBy(relations, ({ name }) => name)].map(([relation, parts]) => ({
    database,
    relation,
    bytes: parts.reduce((sum, part) => sum + part.bytes, 0),
    cache: parts.some(({ isCache }) => isCache),
  }));
  return totals.filter(({ bytes }) => bytes > 0);
}
