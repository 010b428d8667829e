/**
 * The `ctl` commands that monitor and diagnose a cluster.
 *
 * Each file has one command or group. Start with `status.ts`.
 *
 * May import: base, cli/ctl, cli/ctl/cluster, cli/ctl/kv, cli/framework, server.
 *
 * @module
 */
