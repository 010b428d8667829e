/**
 * The high availability routes.
 *
 * May import: pg, server/ha, server/ha/config, server/ha/messages, server/ha/requests, server/ha/status,
 * server/platform.
 *
 * @module
 */
