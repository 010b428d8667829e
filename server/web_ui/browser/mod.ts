/**
 * The web UI's browser code.
 *
 * May import: server/api, server/backup, server/ha, server/health.
 *
 * @module
 */
