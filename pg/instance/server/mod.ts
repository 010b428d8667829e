/**
 * Monitors, queries and signals a running server. Start with connection.ts, which all queries go through, and
 * status.ts, which is how the agent observes the server.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/cluster, pg/instance/config, pg/instance/host, pg/instance/wal, pg/protocol.
 *
 * @module
 */
