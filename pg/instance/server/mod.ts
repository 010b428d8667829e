/**
 * Monitors and queries a running server.
 *
 * May import: base, pg/cluster, pg/instance/config, pg/instance/host, pg/instance/wal, pg/protocol.
 *
 * @module
 */
