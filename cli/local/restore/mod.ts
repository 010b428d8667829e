/**
 * The commands that read a backup repository on this machine: `restore`, `ctl backup restore` and `archive`.
 *
 * Start with `restore.ts`. `options.ts` parses the recovery target for all of them.
 *
 * May import: base, cli/ctl, cli/framework, cli/local, cli/local/setup, pg, server.
 *
 * @module
 */
