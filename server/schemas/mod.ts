/**
 * The only description of the API's JSON responses. The server's types, the validation in `pgraft ctl`, OpenAPI and
 * `docs/api.md` all come from these schemas. The folder imports only valibot, so that `ctl` starts fast.
 *
 * After a change, run `deno task docs api`.
 *
 * @module
 */
export type { JsonOf } from "./fields.ts";
export * from "./admission.ts";
export * from "./catalog.ts";
export * from "./cluster.ts";
export * from "./config.ts";
export * from "./etcd.ts";
export * from "./failover.ts";
export * from "./inspect.ts";
export * from "./node.ts";
export * from "./overview.ts";
export * from "./patroni.ts";
export * from "./ramd.ts";
export * from "./schedule.ts";
export * from "./store.ts";
export * from "./backup.ts";
