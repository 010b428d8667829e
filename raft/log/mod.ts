/**
 * The durable log store: a node's log, hard state and snapshots in a directory of files.
 *
 * Start with `store.ts`. `log_writer.ts` appends to the log, and `recovery.ts` reads it back after a crash. The on-disk
 * formats are in `segment_header.ts`, `record.ts` and `snapshot_file.ts`.
 *
 * May import: base, raft, raft/core.
 *
 * @module
 */
export * from "./errors.ts";
export * from "./format.ts";
export * from "./memory_store.ts";
export { refuseForeignStore } from "./scan.ts";
export * from "./store.ts";
