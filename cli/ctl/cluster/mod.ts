/**
 * The `ctl` commands that change roles and membership, and that restart and upgrade nodes.
 *
 * Start with `switchover.ts` and `nodes.ts`. `jobs.ts` and `member_tasks.ts` show the two ways to run long work.
 *
 * May import: base, cli/ctl, cli/framework, server.
 *
 * @module
 */
