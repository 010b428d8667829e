/**
 * The commands that run or act on the node of this machine. Unlike `ctl`, they need no running cluster.
 *
 * Start with `serve.ts`, and `load_config.ts`, where root drops its privileges. `setup/` creates a node, and
 * `restore/` works with backups.
 *
 * May import: base, cli/ctl, cli/framework, server.
 *
 * @module
 */
