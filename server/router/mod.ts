/**
 * The router's control plane, which runs on the main thread. It tells the threads of data_path/ where to route, and
 * answers their questions.
 *
 * Start with router.ts. Inside a node, service.ts connects it to cluster_routes.ts. In `pgraft router`, standalone/
 * polls each node's attached_routers.ts instead.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/ha, server/platform, server/postgres, server/router/data_path, server/router/search,
 * server/router/self_test, server/status.
 *
 * @module
 */
