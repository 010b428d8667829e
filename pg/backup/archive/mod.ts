/**
 * The WAL archive and its base backups: the replicated state, the layout in the target, and all decisions. Disks and
 * the network come in as ports, so that the simulator runs this code.
 *
 * May import: base.
 *
 * @module
 */
export * from "./audit.ts";
export * from "./catalog.ts";
export * from "./claims.ts";
export * from "./cleanup.ts";
export * from "./dropped_tables.ts";
export * from "./health.ts";
export * from "./keys.ts";
export * from "./reducer.ts";
export * from "./restore_plan.ts";
export * from "./types.ts";
export * from "./wal.ts";
export * from "./wal_index.ts";
export * from "./wal_records.ts";
export * from "./wal_writer.ts";
