/**
 * PURPOSE
 *
 * May import: base, server/platform/config, server/platform/observe.
 *
 * @module
 */
