/**
 * Prepares a container's volume and configuration for the image's entrypoint.
 *
 * May import: base, cli/framework, pg, server.
 *
 * @module
 */
