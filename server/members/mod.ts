/**
 * Cluster membership: bootstrap, joining, removal and recovery. Start with membership.ts, this node's own life cycle,
 * and members.ts, which changes the membership of others.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, raft, server/ha, server/members/credentials, server/operations, server/platform,
 * server/postgres, server/status.
 *
 * @module
 */
