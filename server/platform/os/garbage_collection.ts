/**
 * Forces a garbage collection after large HTTP messages. Each leaves several copies outside V8's heap, which V8 would
 * otherwise let grow to hundreds of megabytes.
 *
 * @module
 */
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { releaseFreedMemory } from "../../../base/mod.ts";

/** After so many bytes of large messages, their garbage is collected. */
const COLLECT_BYTES = 8 << 20;
/** The largest share of time that is spent collecting, because Raft runs on the same thread. */
const MAX_TIME_SHARE = 0.2;

let uncollectedBytes = 0;
let notBeforeMs = 0;
let collect: (() => void) | null = null;

/** Counts a large body or a client's buffered TLS input, and collects garbage if enough has accumulated. */
export function noteLargeMessage(bytes: number): void {
  uncollectedBytes += bytes;
  if (uncollectedBytes < COLLECT_BYTES || performance.now() < notBeforeMs) return;

  const startedAtMs = performance.now();
  uncollectedBytes = 0;
  collect ??= exposeCollector();
  collect();
  releaseFreedMemory();
  const tookMs = performance.now() - startedAtMs;
  notBeforeMs = startedAtMs + tookMs / MAX_TIME_SHARE;
}

/** Returns V8's `gc()`, which exists only in contexts that are created after the flag is set. */
function exposeCollector(): () => void {
  setFlagsFromString("--expose-gc");
  return runInNewContext("gc");
}
