/**
 * What an operator can request: switchover, failover, tasks on a node, and scheduled jobs. Start with switchover.ts for
 * a request, and schedule.ts for jobs.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/cluster_config, server/ha, server/platform, server/status.
 *
 * @module
 */
