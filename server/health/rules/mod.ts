/**
 * The health rules: pure functions from the facts about a cluster to findings. Start with rule.ts and facts.ts.
 *
 * To add a finding, add its code to server/ha/schemas/finding_codes.ts, yield it from a rule in status/ or doctor/, and add a
 * case to findings_test.ts. The command line, the web UI, SQL, the metrics and the webhook then show it.
 *
 * May import: base, pg, server/backup, server/ha, server/health, server/health/measure, server/platform,
 * server/router.
 *
 * @module
 */
