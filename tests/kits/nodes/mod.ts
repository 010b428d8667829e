/**
 * Runs nodes and other programs as real processes, for system tests and benchmarks. Each gets free loopback ports and
 * its own directory, and is cleaned up even after a failure.
 *
 * @module
 */
export { allocatePorts, LANE_VARIABLE } from "../base/ports.ts";
export * from "./client.ts";
export * from "./cluster.ts";
export * from "./imitation.ts";
export * from "./network.ts";
export * from "./process.ts";
export * from "./program.ts";
export * from "./until.ts";
export * from "./user.ts";
