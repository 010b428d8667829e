/**
 * The wire format of the reports that agents send to each other. Start with `agent_report.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/cluster.
 *
 * @module
 */
