/**
 * The command-line framework: command definitions, argument parsing, help and terminal I/O.
 *
 * Start with `command.ts` and `options.ts` to define a command, and `failure.ts` to report errors. `parse.ts` matches
 * a command line against the definitions.
 *
 * May import: base, server.
 *
 * @module
 */
