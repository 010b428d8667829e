/**
 * `pgraft demo`: a temporary three-node cluster with a client that writes while the primary fails.
 *
 * Start with `run.ts`. `demo.ts` starts the cluster and its client, `live.ts` is the interactive mode, and
 * `check.ts` the unattended one.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, cli/ctl, cli/framework, cli/lab, server.
 *
 * @module
 */
