/**
 * Connects PostgreSQL high availability to the node. The decisions are made in pg/policy and carried out by pg/agent;
 * this folder runs both on top of Raft, and its subfolders add operator requests, configuration and status.
 *
 * Start with ha.ts, then policy_loop.ts (the leader's side) and local_agent.ts (each database node's side).
 *
 * May import: base, pg, raft, server/ha/messages, server/ha/postgres, server/ha/schemas, server/platform.
 *
 * @module
 */
