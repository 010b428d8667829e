/**
 * The health rules: pure functions from the facts about a cluster to findings. Start with rule.ts and facts.ts.
 *
 * The findings of status/ appear on the command line, in the web UI, SQL, the metrics and the webhook. Those of doctor/
 * are computed on request. CONTRIBUTING.md describes how to add one.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/backup, server/cluster_config, server/health, server/health/measure, server/operations,
 * server/platform, server/router, server/status.
 *
 * @module
 */
