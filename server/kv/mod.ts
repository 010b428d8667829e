/**
 * Two small data services on top of Raft, for applications: a key-value store modelled on etcd, and an append-only log.
 *
 * Start with operation.ts and machine.ts. state.ts adds both services to the node's state machine, and routes.ts serves
 * them over HTTP.
 *
 * May import: base, pg, raft, server/backup, server/ha, server/platform.
 *
 * @module
 */
