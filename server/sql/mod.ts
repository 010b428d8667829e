/**
 * The node's side of the SQL interface. The extension's functions (pg/sql) call the node over a Unix socket that speaks
 * a little of PostgreSQL's protocol: the bridge.
 *
 * Start with services.ts. A call passes through bridge.ts, session.ts and statement.ts to functions/. extension.ts
 * installs the extension, and tunnel/ lets the local operator reach another node's PostgreSQL.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/cluster_config, server/ha, server/health, server/kv, server/platform,
 * server/sql/functions, server/sql/settings, server/sql/tunnel, server/status.
 *
 * @module
 */
