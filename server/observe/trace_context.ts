import type { SpanContext } from "./otel.ts";

/** The size of the trace context in a log entry: trace ID, span ID and flags. */
export const TRACE_CONTEXT_BYTES = 25;

/** Encodes a trace context. */
export function encodeTraceContext(
  { traceId, spanId, traceFlags }: SpanContext,
): Uint8Array {
  const bytes = new Uint8Array(TRACE_CONTEXT_BYTES);
  bytes.set(Uint8Array.fromHex(traceId), 0);
  bytes.set(Uint8Array.fromHex(spanId), 16);
  bytes[24] = traceFlags;
  return bytes;
}

/** Decodes a trace context. */
export function decodeTraceContext(bytes: Uint8Array): SpanContext {
  return {
    traceId: bytes.subarray(0, 16).toHex(),
    spanId: bytes.subarray(16, 24).toHex(),
    traceFlags: bytes[24] ?? 0,
  };
}
