/**
 * The `ctl` commands that change roles and membership, and that restart and upgrade nodes.
 *
 * Start with `switchover.ts` and `nodes.ts`. `jobs.ts` and `member_tasks.ts` show the two ways to run long work.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, cli/ctl, cli/framework, server.
 *
 * @module
 */
