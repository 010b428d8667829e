/**
 * The `ctl` commands for databases, users, backups and the key-value store.
 *
 * May import: base, cli/ctl, cli/ctl/cluster, cli/ctl/config, cli/framework, pg, server.
 *
 * @module
 */
