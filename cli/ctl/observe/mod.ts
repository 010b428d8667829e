/**
 * The `ctl` commands that monitor and diagnose a cluster.
 *
 * May import: base, cli/ctl, cli/ctl/cluster, cli/ctl/data, cli/framework, server.
 *
 * @module
 */
