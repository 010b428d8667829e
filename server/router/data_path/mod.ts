/**
 * The router's data path: the threads that relay clients' sessions to PostgreSQL. It knows the cluster only through the
 * routing table and the questions that this folder defines.
 *
 * Start with route_table.ts, then loop/, the event loop. That builds on state/ (sessions), ipc/ (between threads), io/
 * (sockets and TLS), wire/ (parsers) and scripts/ (the router's own queries).
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/router/data_path/scripts, server/router/data_path/wire.
 *
 * @module
 */
