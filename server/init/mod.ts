/**
 * Writes the configuration, secrets and certificates of a new node, for `pgraft init`.
 *
 * @module
 */
export { checkInitDirectory } from "./checks.ts";
export * from "./init.ts";
export { INIT_FILES, type NodeChoices } from "./settings.ts";
