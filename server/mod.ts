/**
 * A pgraft node. `runNode` runs it until it is stopped.
 *
 * @module
 */
export * from "./config/mod.ts";
export { type AdoptionReport, reportAdoption } from "./ha/mod.ts";
export * from "./node/mod.ts";
