/**
 * Status responses and metrics.
 *
 * May import: base, pg, raft, server/ha, server/ha/availability, server/ha/config, server/ha/messages,
 * server/ha/postgres, server/platform.
 *
 * @module
 */
