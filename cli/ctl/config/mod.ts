/**
 * The `ctl` commands that change the configuration.
 *
 * May import: base, cli/ctl, cli/ctl/cluster, cli/ctl/data, cli/framework, pg, server.
 *
 * @module
 */
