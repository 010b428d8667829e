/**
 * How the router's threads communicate: by messages with the main thread (messages.ts), and through shared memory with
 * each other (shared_state.ts).
 *
 * May import: base, pg, server/platform, server/router/data_path, server/router/data_path/io,
 * server/router/data_path/wire.
 *
 * @module
 */
