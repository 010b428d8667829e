/**
 * A temporary local cluster, for the demo and for tests.
 *
 * May import: base, cli/framework, server.
 *
 * @module
 */
