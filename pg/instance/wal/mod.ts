/**
 * Reads and manages `pg_wal`.
 *
 * May import: base, pg/instance/host.
 *
 * @module
 */
