/**
 * Connects PostgreSQL high availability to the node. The decisions are made in pg/policy and carried out by pg/agent;
 * this folder runs both on top of Raft.
 *
 * Start with ha.ts, then policy_loop.ts (the leader's side) and local_agent.ts (each database node's side).
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, raft, server/platform, server/postgres.
 *
 * @module
 */
