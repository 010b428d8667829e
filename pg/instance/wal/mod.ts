/**
 * Reads and manages `pg_wal` without a running server. Start with wal.ts for timelines and the end of WAL, and
 * reader.ts for the decoding of records.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/instance/host.
 *
 * @module
 */
