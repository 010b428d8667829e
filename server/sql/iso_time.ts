/**
 * Formats a time as an ISO 8601 timestamp for PostgreSQL.
 *
 * @param atMs Unix time in milliseconds. Null is passed through.
 */
export function isoTime(atMs: number | null): string | null {
  return atMs === null ? null : new Date(atMs).toISOString();
}
