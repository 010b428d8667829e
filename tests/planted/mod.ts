/**
 * Mutation tests: deliberate bugs, applied as source patches, that the simulator must catch.
 *
 * @module
 */
export { runPlanted } from "./main.ts";
