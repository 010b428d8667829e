/**
 * Mutation tests: deliberate bugs, applied as source patches, that the simulator must catch.
 *
 * @module
 */
export { runPlanted } from "./main.ts";
export { patchedFiles } from "./patch.ts";
export { STAND_BUGS } from "./stand.ts";
