/**
 * Clones or rewinds a data directory.
 *
 * May import: base, pg/instance/config, pg/instance/host, pg/instance/server, pg/instance/wal.
 *
 * @module
 */
