/**
 * Executes the core's effects: disk, state machine, sessions, reads and snapshots. Uses callbacks instead of
 * promises, so that a simulator can schedule every completion.
 *
 * @module
 */
export type { Applier } from "./applier.ts";
export * from "./command.ts";
export * from "./driver.ts";
export type * from "./operations.ts";
export { hasRoomForOperation } from "./operations.ts";
export type { DiskWrite, Persister } from "./persister.ts";
export * from "./ports.ts";
export type * from "./proposals.ts";
export { addProposal } from "./proposals.ts";
export type * from "./reads.ts";
export { addRead } from "./reads.ts";
export type * from "./snapshots.ts";
export * from "./sessions.ts";
