/**
 * `pgraft adopt`, which turns a running PostgreSQL server or Patroni cluster into a pgraft cluster, and `pgraft eject`,
 * which turns a node back into a plain server.
 *
 * Start with `plan.ts`, the dry run, and `coordinator/`, which runs it. They send the steps of `messages.ts` through
 * `transport.ts` to the code in `member/`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, raft, server/cluster_config, server/compat, server/ha, server/members, server/platform,
 * server/postgres.
 *
 * @module
 */
