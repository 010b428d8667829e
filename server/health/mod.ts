/**
 * Health findings, events and logs.
 *
 * May import: base, pg, raft, server/backup, server/catalog, server/ha, server/members, server/platform,
 * server/router.
 *
 * @module
 */
