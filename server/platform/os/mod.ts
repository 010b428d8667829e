/**
 * Users, privileges and process control.
 *
 * May import: base, server/platform/config, server/platform/observe, server/platform/state.
 *
 * @module
 */
