/**
 * The router's event loop, which runs in its own thread: sockets, timeouts and relaying.
 *
 * @module
 */
export type { AccessSettings } from "./access.ts";
export { type Addresses, type Quota, QUOTAS } from "./addresses.ts";
export type { Keys } from "./keys.ts";
export { type Board, type Handed, MAX_LOOPS, openBoard } from "./board.ts";
export { type Libc, type Library, openLibc, SYMBOLS } from "./libc.ts";
export { keepThreadProgram, threadProgram } from "./program.ts";
export * from "./messages.ts";
export type { Address } from "./sockets.ts";
export { type LoopStart, THREAD_NAME } from "./worker.ts";
