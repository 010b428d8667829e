/**
 * The implementations of the extension's functions and views, one file for each subject. pg/sql declares their names,
 * columns and privileges. Start with execute.ts and context.ts.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, raft, server/ha, server/health, server/kv, server/members, server/operations, server/platform,
 * server/sql/settings, server/status.
 *
 * @module
 */
