/**
 * What a node needs to be admitted to a cluster: the cluster secret, join tokens and certificates. Start with
 * secret.ts, from which the other two are derived.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, raft, server/platform.
 *
 * @module
 */
