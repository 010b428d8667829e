/**
 * The replicated state of the PostgreSQL cluster, as pure functions: the primary, the sync rules and their history.
 *
 * May import: base.
 *
 * @module
 */
export * from "./apply_config.ts";
export * from "./archived.ts";
export * from "./commands.ts";
export * from "./deadlines.ts";
export * from "./lineage.ts";
export * from "./names.ts";
export * from "./places.ts";
export * from "./reducer.ts";
export * from "./rules.ts";
export * from "./state.ts";
export * from "./upgrade.ts";
