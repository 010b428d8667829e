/**
 * The commands that run on a node's machine, outside of its process: `init`, `stop`, `wipe`, `rejoin` and `recover`,
 * and the host checks before a start. Start with init.ts and recovery.ts.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, raft, server/ha, server/members, server/members/credentials, server/platform, server/postgres,
 * server/status.
 *
 * @module
 */
