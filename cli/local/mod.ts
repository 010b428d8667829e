/**
 * The commands that act on this host's node.
 *
 * May import: base, cli/ctl, cli/framework, pg, server.
 *
 * @module
 */
