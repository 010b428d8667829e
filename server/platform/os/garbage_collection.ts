/**
 * Forces a garbage collection after large HTTP messages. Each leaves several copies outside V8's heap, which V8 would
 * otherwise let grow to hundreds of megabytes.
 *
 * @module
 */
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { releaseFreedMemory } from "../../../base/mod.ts";

/** The growth of resident memory that triggers a collection. A collection blocks Raft, so it must not be small. */
const MAX_GROWTH_BYTES = 48 << 20;

/** The lowest resident memory seen since the last collection. */
let baselineBytes = Infinity;
let collect: (() => void) | null = null;

/** Collects garbage if the process has grown too much. Call it for each large request or response body. */
export function limitGarbage(): void {
  const residentBytes = Deno.memoryUsage().rss;
  baselineBytes = Math.min(baselineBytes, residentBytes);
  if (residentBytes - baselineBytes < MAX_GROWTH_BYTES) return;

  collect ??= exposeCollector();
  collect();
  releaseFreedMemory();
  baselineBytes = Deno.memoryUsage().rss;
}

/** Returns V8's `gc()`, which exists only in contexts that are created after the flag is set. */
function exposeCollector(): () => void {
  setFlagsFromString("--expose-gc");
  return runInNewContext("gc");
}
