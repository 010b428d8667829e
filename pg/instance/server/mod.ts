/**
 * Monitors, queries and signals a running server. Start with connection.ts, which all queries go through, and
 * status.ts, which is how the agent observes the server.
 *
 * May import: base, pg/cluster, pg/instance/config, pg/instance/host, pg/instance/wal, pg/protocol.
 *
 * @module
 */
