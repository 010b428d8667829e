/**
 * What an agent does to its own PostgreSQL, and what it reports about it, as pure functions. Start with `plan.ts`. Its
 * input is defined in `view.ts`, and its output in `steps.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/cluster, pg/policy, pg/policy/report.
 *
 * @module
 */
