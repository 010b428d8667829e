/**
 * High availability: runs the agent and the failover policy.
 *
 * May import: base, pg, raft, server/ha/messages, server/ha/postgres, server/platform.
 *
 * @module
 */
