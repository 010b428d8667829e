/**
 * Cluster membership: bootstrap, joining, removal and recovery. Start with membership.ts, this node's own life cycle,
 * and members.ts, which changes the membership of others.
 *
 * May import: base, pg, raft, server/ha, server/members/credentials, server/operations, server/platform,
 * server/postgres, server/status.
 *
 * @module
 */
