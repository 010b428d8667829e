/**
 * The replicated state machine.
 *
 * May import: base, pg, raft, server/platform/http.
 *
 * @module
 */
