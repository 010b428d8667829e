/**
 * The `ctl` commands that change roles and membership.
 *
 * May import: base, cli/ctl, cli/ctl/config, cli/framework, server.
 *
 * @module
 */
