import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { releaseFreedMemory } from "../../../base/mod.ts";

/** After so many bytes of large messages, their garbage is collected. */
const COLLECT_BYTES = 8 << 20;
/** Raft runs on the same thread. */
const MAX_TIME_SHARE = 0.2;

let uncollectedBytes = 0;
let nextMs = 0;
let collect: (() => void) | null = null;

/**
 * Notes a large body or response. Each leaves several copies outside V8's heap, which V8 would let grow to hundreds of
 * megabytes.
 */
export function noteLargeMessage(bytes: number): void {
  if ((uncollectedBytes += bytes) < COLLECT_BYTES || performance.now() < nextMs) return;
  const beganMs = performance.now();
  uncollectedBytes = 0;
  if (collect === null) setFlagsFromString("--expose-gc");
  (collect ??= runInNewContext("gc") as () => void)();
  releaseFreedMemory();
  nextMs = beganMs + (performance.now() - beganMs) / MAX_TIME_SHARE;
}
