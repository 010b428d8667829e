/**
 * Logs, metrics, events and the audit trail.
 *
 * May import: base, raft, server/platform, server/platform/http.
 *
 * @module
 */
