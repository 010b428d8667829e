/**
 * Loads a node's configuration.
 *
 * May import: base, pg, raft, server/platform/config/sections, server/platform/observe, server/platform/os.
 *
 * @module
 */
