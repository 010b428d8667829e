/**
 * Assesses for status and health checks whether the cluster accepts writes (`writability.ts`), and which failures it
 * would survive (`fault_tolerance.ts`).
 *
 * May import: base, pg/cluster, pg/policy, pg/policy/local, pg/policy/report.
 *
 * @module
 */
