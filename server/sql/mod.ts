/**
 * The SQL extension and its bridge to the node.
 *
 * May import: base, pg, raft, server/ha, server/health, server/kv, server/members, server/platform.
 *
 * @module
 */
