/**
 * Preflight checks for operator requests, as pure functions of the replicated state and the agents' reports. A function
 * named `why…` returns the reason to refuse, or null. Start with settled.ts.
 *
 * May import: base, pg.
 *
 * @module
 */
