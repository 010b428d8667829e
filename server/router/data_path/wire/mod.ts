/**
 * Parsers for the PostgreSQL wire protocol.
 *
 * May import: base, pg.
 *
 * @module
 */
