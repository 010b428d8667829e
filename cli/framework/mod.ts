/**
 * Command definitions, argument parsing, help and terminal I/O.
 *
 * May import: base, server.
 *
 * @module
 */
