/**
 * The router's own exchanges with PostgreSQL.
 *
 * May import: base, pg, server/router/data_path/wire.
 *
 * @module
 */
