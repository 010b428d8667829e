/**
 * Mutation tests: deliberate bugs, applied as source patches, that the simulator must catch.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * @module
 */
export { runPlanted } from "./main.ts";
export { patchedFiles } from "./patch.ts";
export { STAND_BUGS } from "./stand.ts";
