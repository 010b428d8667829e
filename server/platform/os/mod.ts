/**
 * Users, privileges and process control.
 *
 * May import: base, server/platform/observe.
 *
 * @module
 */
