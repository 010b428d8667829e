/**
 * `pgraft router`: a router in a process of its own, which gets its routes from the nodes' API. Start with run.ts, then
 * remote_routes.ts.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, raft, server/members, server/platform, server/router, server/router/data_path,
 * server/router/self_test.
 *
 * @module
 */
