/**
 * The `ctl` commands that change the cluster-wide configuration.
 *
 * Start with `config.ts`. `changes.ts` submits a new version of the configuration, and reports where it was applied.
 *
 * May import: base, cli/ctl, cli/ctl/backup, cli/framework, pg, server.
 *
 * @module
 */
