/**
 * The reducer: checks each committed command against the state, and applies it. Start with `reducer.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: pg/cluster.
 *
 * @module
 */
