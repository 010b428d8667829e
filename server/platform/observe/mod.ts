/**
 * Logs, metrics, events and the audit trail.
 *
 * May import: base, raft.
 *
 * @module
 */
