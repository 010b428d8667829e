/**
 * The `ctl backup` commands that call the API. Those that restore data on this machine are in `cli/local`.
 *
 * Start with `backups.ts`. `setup.ts` configures the backup repository, and `keys.ts` manages its keys.
 *
 * May import: base, cli/ctl, cli/framework, server.
 *
 * @module
 */
