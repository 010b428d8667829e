/**
 * The code that runs in the router's threads.
 *
 * May import: base, pg.
 *
 * @module
 */
