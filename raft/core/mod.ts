/**
 * The pure Raft core. `step` takes messages, time and observations; `drain` returns the effects. It has no clock,
 * disk or promises: those are behind the ports.
 *
 * @module
 */
export * from "./configuration.ts";
export { drain } from "./drain.ts";
export type * from "./effects.ts";
export { type CoreOptions, DEFAULT_CORE_OPTIONS } from "./limits.ts";
export * from "./log.ts";
export type * from "./messages.ts";
export type { Inflight, Progress, ProgressState } from "./progress.ts";
export { majority } from "./quorum.ts";
export { configurationOf, createCore, localMember } from "./state.ts";
export type * from "./state.ts";
export { step } from "./step.ts";
export { nextDeadlineMs } from "./timers.ts";
export { isRecentlyActive } from "./transfer.ts";
export type * from "./types.ts";
