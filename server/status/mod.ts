/**
 * Read-only views of high availability: API responses, metrics, health checks for load balancers, and the preflight
 * checks of operations. Start with service.ts, which says whether the cluster accepts writes, and node.ts.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, raft, server/ha, server/platform, server/postgres.
 *
 * @module
 */
