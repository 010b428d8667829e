/**
 * Carries the local operator's sessions to the PostgreSQL of another node, whose superuser may log in only over its own
 * Unix socket. The bytes are not interpreted, so every client works, and a cancel request is just one more connection.
 *
 * A download over the peer port flows in one direction, so a tunnel takes two. client_end.ts accepts a client, and
 * downloads the server's bytes. That request makes server_end.ts on the other node connect to its PostgreSQL, and
 * download the client's bytes in return.
 *
 * May import: base, pg, server/platform.
 *
 * @module
 */
