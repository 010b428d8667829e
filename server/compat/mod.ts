/**
 * Compatibility with Patroni and ramd.
 *
 * May import: base, pg, server/ha, server/health, server/members, server/platform.
 *
 * @module
 */
