/**
 * Formats the policy's reasons as text.
 *
 * May import: base, pg.
 *
 * @module
 */
