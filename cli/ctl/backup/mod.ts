/**
 * The `ctl backup` commands that call the API. Those that restore data on this machine are in `cli/local`.
 *
 * Start with `backups.ts`. `setup.ts` configures the backup repository, and `keys.ts` manages its keys.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, cli/ctl, cli/framework, server.
 *
 * @module
 */
