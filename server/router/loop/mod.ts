/**
 * The router's event loop, which runs in its own thread: sockets, timeouts and relaying.
 *
 * @module
 */
export { type Addresses, type Quota, QUOTAS } from "./address_quotas.ts";
export type { Keys } from "./cancel_keys.ts";
export type { AccessSettings } from "./hba_check.ts";
export { type Libc, type Library, openLibc, SYMBOLS } from "./libc.ts";
export * from "./messages.ts";
export {
  type Board,
  type Handed,
  MAX_LOOPS,
  openBoard,
} from "./shared_state.ts";
export type { Address } from "./sockets.ts";
export { keepThreadProgram, threadProgram } from "./thread_module.ts";
export { type LoopStart, THREAD_NAME } from "./worker.ts";
