/**
 * The durable log store: a node's log, hard state and snapshots in a directory of files.
 *
 * May import: base, raft, raft/core.
 *
 * @module
 */
export * from "./format.ts";
export * from "./memory_store.ts";
export * from "./store.ts";
