/**
 * Validates and changes the cluster configuration.
 *
 * May import: base, pg, server/ha, server/ha/availability, server/ha/postgres, server/ha/requests, server/platform.
 *
 * @module
 */
