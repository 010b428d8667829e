/**
 * What an agent does to its own PostgreSQL, and what it reports about it, as pure functions. Start with `plan.ts`. Its
 * input is defined in `view.ts`, and its output in `steps.ts`.
 *
 * May import: base, pg/cluster, pg/policy, pg/policy/report.
 *
 * @module
 */
