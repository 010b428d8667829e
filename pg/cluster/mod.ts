/**
 * The replicated state of the PostgreSQL cluster, and the pure functions that change it: the primary, the sync rules
 * and their history.
 *
 * Start with `epoch.ts` for the protocol's concepts, then `state.ts` and `apply/reducer.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base.
 *
 * @module
 */
export * from "./apply/config.ts";
export * from "./apply/reducer.ts";
export * from "./archived.ts";
export * from "./commands.ts";
export * from "./config.ts";
export * from "./deadlines.ts";
export * from "./draft.ts";
export * from "./epoch.ts";
export * from "./failure_domains.ts";
export * from "./history.ts";
export * from "./identifiers.ts";
export * from "./lineage.ts";
export * from "./members.ts";
export * from "./names.ts";
export * from "./permissions.ts";
export * from "./rules.ts";
export * from "./slots.ts";
export * from "./state.ts";
export * from "./upgrade.ts";
export * from "./upgrade_state.ts";
