/**
 * The side of `pgraft adopt` that runs on each member, one step per process, and possibly as root.
 *
 * Start with `steps.ts`, the table of all steps. `patroni.ts`, `local_server.ts` and `remote_server.ts` each handle one
 * kind of source. All kinds end with `takeover.ts`, `node_start.ts` and `cleanup.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/adopt, server/compat, server/members, server/platform, server/postgres, server/status.
 *
 * @module
 */
