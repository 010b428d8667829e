/**
 * The contract that every kind of backup target keeps, and a clock for their tests.
 *
 * @module
 */
export { assertStored, checkStoreContract, randomObject } from "./contract.ts";
export { createSkippingClock, type SkippingClock } from "./skipping_clock.ts";
