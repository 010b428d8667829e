/**
 * The pure Raft core. `step` takes messages, time and observations; `drain` returns the effects. It has no clock, disk
 * or promises: those are behind the ports.
 *
 * Start with `state.ts` and `step.ts`, then `election.ts`, and `replication.ts` with `append.ts`. In the comments,
 * "paper" is Ongaro and Ousterhout's extended Raft paper, and "dissertation" is Ongaro's (both 2014).
 *
 * May import: base.
 *
 * @module
 */
export * from "./configuration.ts";
export * from "./drain.ts";
export * from "./effects.ts";
export * from "./heartbeat.ts";
export * from "./log.ts";
export * from "./messages.ts";
export * from "./progress.ts";
export * from "./quorum.ts";
export * from "./state.ts";
export * from "./step.ts";
export { nextDeadlineMs } from "./timers.ts";
export * from "./transfer.ts";
export * from "./types.ts";
