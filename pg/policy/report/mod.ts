/**
 * The wire format of the reports that agents send to each other. Start with `agent_report.ts`.
 *
 * May import: base, pg/cluster.
 *
 * @module
 */
