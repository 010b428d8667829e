/**
 * PostgreSQL's binaries, data directory and processes.
 *
 * May import: base, pg/cluster.
 *
 * @module
 */
