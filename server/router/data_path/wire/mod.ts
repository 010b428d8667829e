/**
 * Parsers for what passes through the router. They do no I/O, and their input is untrusted. Start with startup.ts for a
 * new connection, and with frontend_parser.ts and backend_parser.ts for an open session.
 *
 * May import: base, pg.
 *
 * @module
 */
