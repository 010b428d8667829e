/**
 * Reports how full the key-value store is, so that an operator can act before writes are refused.
 *
 * @module
 */
import type { LocalNode } from "../platform/local_node.ts";
import { KV, kvQuotaOf } from "./state.ts";

/** The store's size and quota, for the health checks. */
export function keyUsageOf({ machine }: LocalNode): { bytes: number; quotaBytes: number } {
  return { bytes: machine.get(KV).sizeBytes(), quotaBytes: kvQuotaOf(machine) };
}

export function defineKvMetrics({ metrics, machine }: LocalNode): void {
  metrics.collectors.read(() => machine, [{
    name: "pgraft_kv_bytes",
    help: "The size of all keys and values",
    type: "gauge",
    read: () => machine.get(KV).sizeBytes(),
  }, {
    name: "pgraft_kv_quota_bytes",
    help: "Size above which key-value writes are rejected",
    type: "gauge",
    read: kvQuotaOf,
  }]);
}
