/**
 * The definitions of settings.
 *
 * May import: base.
 *
 * @module
 */
