/**
 * The state of a router thread and of its sessions, on which the functions of ../loop/ operate. Start with session.ts
 * for a session's stages. Only one thread touches this state, so it needs no locks.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/router/data_path, server/router/data_path/io, server/router/data_path/ipc,
 * server/router/data_path/scripts, server/router/data_path/wire.
 *
 * @module
 */
