/**
 * Writes and validates PostgreSQL's configuration files.
 *
 * May import: base, pg/cluster, pg/instance/host, pg/instance/wal.
 *
 * @module
 */
