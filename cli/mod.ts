/**
 * The command line of pgraft: `serve` runs a node, and `ctl` calls a node's HTTP API.
 *
 * Start with `main.ts`, which runs a command line, and `commands.ts`, which lists all commands.
 *
 * May import: base, cli/container, cli/ctl, cli/demo, cli/framework, cli/local, server.
 *
 * @module
 */

export { ownProgramName } from "../base/mod.ts";
export { type Io, systemIo } from "./framework/io.ts";
export { wrapText } from "./framework/text.ts";
export { VERSION } from "./framework/version.ts";
export { main } from "./main.ts";
