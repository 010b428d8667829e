/**
 * The router's own exchanges with PostgreSQL: logging in, and reading and rebuilding a session's state. Each is a
 * script, a generator that the event loop resumes when its socket is ready. Start with exchange.ts, then
 * inspect_session.ts.
 *
 * May import: base, pg, server/router/data_path/wire.
 *
 * @module
 */
