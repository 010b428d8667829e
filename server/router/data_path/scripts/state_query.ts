/**
 * Helpers for the queries that read a session's state. They run in a client's session, whose `search_path` is untrusted
 * and whose state may be arbitrarily large. Each returns rows of `(kind, name, value, extra)`.
 *
 * @module
 */

/** A session with more in its settings, or in its prepared statements, does not move. */
const MAX_STATE_BYTES = 4 << 20;
const MAX_STATE_ROWS = 5000;
/** The operator `=`, qualified like every other name in these queries. */
export const EQUALS = "operator(pg_catalog.=)";

/** Wraps a query, so that it returns the blocker `too_large` instead of too many or too large rows. */
export function boundedQuery(query: string): string {
  return `/* the router inspects this idle session */
with found (kind, name, value, extra) as materialized (${query}),
size as (select pg_catalog.count(*) operator(pg_catalog.<=) ${MAX_STATE_ROWS}::pg_catalog.int8 and pg_catalog.sum(
  pg_catalog.octet_length(pg_catalog.concat(value, extra))) operator(pg_catalog.<=) ${MAX_STATE_BYTES}::pg_catalog.int8 as fits from found)
select * from found where (select fits from size) union all select 'obstacle', 'too_large', '', '' from size where not fits`;
}
