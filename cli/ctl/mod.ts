/**
 * What all `pgraft ctl` commands share: the API client, the session and the output formats.
 *
 * Start with `command.ts`, which defines a command, and `session.ts`, which a command uses to call the API and print.
 * The commands are in the subfolders, which this folder never imports.
 *
 * May import: base, cli/framework, server.
 *
 * @module
 */
