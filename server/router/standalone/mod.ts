/**
 * `pgraft router`: a router in a process of its own, which gets its routes from the nodes' API. Start with run.ts, then
 * remote_routes.ts.
 *
 * May import: base, pg, raft, server/members, server/platform, server/router, server/router/data_path.
 *
 * @module
 */
