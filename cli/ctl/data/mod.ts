/**
 * The `ctl` commands for what is inside PostgreSQL: users, databases, extensions and SQL sessions.
 *
 * Start with `users.ts`, which works through the API, and `sql.ts`, which connects to PostgreSQL directly.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, cli/ctl, cli/ctl/cluster, cli/ctl/config, cli/framework, pg, server.
 *
 * @module
 */
