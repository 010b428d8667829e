/**
 * `pgraft demo`.
 *
 * May import: base, cli/ctl, cli/framework, cli/lab, server.
 *
 * @module
 */
