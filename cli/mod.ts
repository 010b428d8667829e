/**
 * The command line of pgraft: `serve` runs a node, and `ctl` calls a node's HTTP API.
 *
 * @module
 */
export { main } from "./main.ts";
export { type Io, systemIo } from "./io.ts";
export { ownProgramName } from "./program_name.ts";
export { runThread } from "./thread.ts";
export { wrapText } from "./style.ts";
export { VERSION } from "./version.ts";
