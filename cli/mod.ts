/**
 * The command line of pgraft: `serve` runs a node, and `ctl` calls a node's HTTP API.
 *
 * May import: base, cli/container, cli/ctl, cli/demo, cli/framework, cli/local, server.
 *
 * @module
 */
export { ownProgramName } from "../base/mod.ts";
export { VERSION } from "./framework/help.ts";
export { type Io, systemIo, wrapText } from "./framework/io.ts";
export { main } from "./main.ts";
