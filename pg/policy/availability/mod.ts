/**
 * Assesses for status and health checks whether the cluster accepts writes (`writability.ts`), and which failures it
 * would survive (`fault_tolerance.ts`).
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/cluster, pg/policy, pg/policy/local, pg/policy/report.
 *
 * @module
 */
