/**
 * The reducer: checks each committed command against the state, and applies it. Start with `reducer.ts`.
 *
 * May import: pg/cluster.
 *
 * @module
 */
