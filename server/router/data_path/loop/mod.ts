/**
 * The event loop of a router thread. Start with ../state/session.ts for a session's stages, and worker.ts for the loop.
 *
 * A client passes through listeners.ts, client_startup.ts, connecting.ts, server_startup.ts and relay.ts. In a
 * switchover, planned_stop.ts takes it through inspecting.ts, holding.ts, parking.ts and restoring.ts.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/router/data_path, server/router/data_path/io, server/router/data_path/ipc,
 * server/router/data_path/scripts, server/router/data_path/state, server/router/data_path/wire.
 *
 * @module
 */
