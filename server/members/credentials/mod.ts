/**
 * What a node needs to be admitted to a cluster: the cluster secret, join tokens and certificates. Start with
 * secret.ts, from which the other two are derived.
 *
 * May import: base, pg, raft, server/platform.
 *
 * @module
 */
