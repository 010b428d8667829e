/**
 * `ctl config apply`, which reconciles a cluster with a YAML file.
 *
 * Start with `manifest.ts` for the file's format, then `reconcile.ts`. Only `command.ts` is loaded at start-up.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, cli/ctl, cli/ctl/cluster, cli/ctl/config, cli/ctl/data, cli/framework, pg, server.
 *
 * @module
 */
