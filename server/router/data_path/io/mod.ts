/**
 * Non-blocking sockets, epoll and TLS, through direct calls to libc and OpenSSL. Start with sockets.ts.
 *
 * May import: base, pg, server/router/data_path, server/router/data_path/scripts, server/router/data_path/wire.
 *
 * @module
 */
