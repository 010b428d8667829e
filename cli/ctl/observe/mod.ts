/**
 * The `ctl` commands that monitor and diagnose a cluster.
 *
 * Each file has one command or group. Start with `status.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, cli/ctl, cli/ctl/cluster, cli/ctl/kv, cli/framework, server.
 *
 * @module
 */
