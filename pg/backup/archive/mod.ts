/**
 * The WAL archive and its base backups: the replicated state, the layout in the repository, and all decisions about
 * them. Storage and the network are passed in as interfaces, so the simulator runs this code unchanged.
 *
 * Start with `types.ts` and `reducer.ts` for the state, and `layout.ts` for the repository. `wal_writer.ts` is the
 * write path, and `restore_plan.ts` the read path.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base.
 *
 * @module
 */
export * from "./audit.ts";
export * from "./catalog.ts";
export * from "./claims.ts";
export * from "./cleanup.ts";
export * from "./content.ts";
export * from "./dropped_tables.ts";
export * from "./health.ts";
export * from "./history.ts";
export * from "./inventory.ts";
export * from "./job_reducer.ts";
export * from "./kept.ts";
export * from "./key_ring.ts";
export * from "./layout.ts";
export * from "./move.ts";
export * from "./object_store.ts";
export * from "./reducer.ts";
export * from "./restorable.ts";
export * from "./restore_plan.ts";
export * from "./retention.ts";
export * from "./schedule.ts";
export * from "./types.ts";
export * from "./wal.ts";
export * from "./wal_index.ts";
export * from "./wal_records.ts";
export * from "./wal_writer.ts";
