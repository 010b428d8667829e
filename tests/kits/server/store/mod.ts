/**
 * The contract that every kind of backup target keeps, and a clock for their tests.
 *
 * @module
 */
export { assertStored, checkStoreContract, randomObject } from "./contract.ts";
export { createPatientClock, type PatientClock } from "./patient_clock.ts";
