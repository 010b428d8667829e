/**
 * The event loop of a router thread.
 *
 * May import: base, pg, server/platform, server/router, server/router/data_path, server/router/data_path/scripts,
 * server/router/data_path/wire.
 *
 * @module
 */
