/**
 * Prepares a container's volume and configuration, so that the image can replace the official PostgreSQL image.
 *
 * Start with `prepare.ts`, then `volume.ts`. Only `command.ts` is loaded at start-up.
 *
 * May import: base, cli/framework, pg, server.
 *
 * @module
 */
