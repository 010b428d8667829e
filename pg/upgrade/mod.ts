/**
 * The local work of a major upgrade: preflight checks, a rehearsal, `pg_upgrade`, and the transfer of its result to the
 * standbys. Start with upgrade.ts for the sequence of steps, and directories.ts for the on-disk state.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/cluster, pg/instance.
 *
 * @module
 */
export * from "./upgrade.ts";
