/**
 * The router's control plane.
 *
 * May import: base, pg, raft, server/ha, server/members, server/platform, server/router/data_path.
 *
 * @module
 */
