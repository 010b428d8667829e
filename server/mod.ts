/**
 * A pgraft node. `runNode` runs it until it is stopped.
 *
 * @module
 */
export * from "./config/mod.ts";
export * from "./node/mod.ts";
export { type AdoptionReport, reportAdoption } from "./postgres/mod.ts";
