/**
 * The HTTP routes for high availability. They translate between JSON and the functions in requests/ and config/. Start
 * with routes.ts; the contract is in ../schemas.ts.
 *
 * May import: base, pg, server/ha, server/ha/config, server/ha/messages, server/ha/requests, server/ha/status,
 * server/platform.
 *
 * @module
 */
