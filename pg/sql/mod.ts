/**
 * The extension `pgraft`: one table of functions and views, and the scripts and reference that are made
 * from it.
 *
 * @module
 */
export { SQL_FUNCTIONS } from "./functions.ts";
export {
  type ExtensionFile,
  extensionFiles,
  plainSql,
  signatureOf,
} from "./script.ts";
export { BRIDGE_PORTS, bridgePort, NOT_ADMITTED_HINT } from "./sql_socket.ts";
export * from "./types.ts";
export { SQL_VIEWS } from "./views.ts";
