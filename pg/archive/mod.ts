/**
 * The WAL archive and its base backups: the replicated state, the layout in the target, and all decisions. Disks and
 * the network come in as ports, so that the simulator runs this code.
 *
 * @module
 */
export type * from "./object_store.ts";
export * from "./archived_wal.ts";
export * from "./catalog.ts";
export * from "./cleanup.ts";
export * from "./health.ts";
export * from "./history.ts";
export * from "./key_ring.ts";
export * from "./keys.ts";
export * from "./reducer.ts";
export * from "./restore_plan.ts";
export * from "./schedule.ts";
export * from "./types.ts";
export * from "./upload.ts";
export * from "./wal_records.ts";
