/**
 * The router's event loop, which runs in its own thread: sockets, timeouts and relaying.
 *
 * @module
 */
export { type AddressQuotas, type Quota, QUOTAS } from "./address_quotas.ts";
export type { CancelKeyFilter } from "./cancel_keys.ts";
export type { HbaCheckSettings } from "./hba_check.ts";
export { type Libc, LIBC_SYMBOLS, type LibcLibrary, openLibc } from "./libc.ts";
export * from "./messages.ts";
export {
  type HandedClient,
  openSharedState,
  type SharedState,
} from "./shared_state.ts";
export { keepThreadModuleReadable, threadModuleUrl } from "./thread_module.ts";
export { type LoopStart, THREAD_NAME } from "./worker.ts";
export type { RouterCertificates } from "./tls_sockets.ts";
