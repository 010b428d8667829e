import { invariant, shortLivedBytes } from "../../../base/mod.ts";
import { DIGEST_BYTES } from "../http/problem.ts";
import type { IdempotencyKey } from "./idempotency.ts";

export interface PartOperation {
  /** The ID of a part; 0 for an operation without effect. */
  readonly part: number;
  readonly idempotencyKey: IdempotencyKey | null;
  /**
   * The request's trace context. It does not affect the state.
   *
   * @default {null}
   */
  readonly mark?: Uint8Array | null;
  readonly data: Uint8Array;
}

const IDEMPOTENCY_FLAG = 0x80;
const TRACE_FLAG = 0x40;
const PART_BITS = 0x3f;
/** The trace ID, the span ID and the flags. */
const TRACE_CONTEXT_BYTES = 25;

/** Encodes an operation: a byte for the part, the optional idempotency key and trace context, then the data. */
export function encodePartOperation(operation: PartOperation): Uint8Array {
  const { part, idempotencyKey, mark = null, data } = operation;
  const keyEnd = idempotencyKey ? 1 + 2 * DIGEST_BYTES : 1;
  const header = mark ? keyEnd + TRACE_CONTEXT_BYTES : keyEnd;
  const bytes = shortLivedBytes(header + data.length);
  bytes[0] = part | (idempotencyKey ? IDEMPOTENCY_FLAG : 0) | (mark ? TRACE_FLAG : 0);
  if (mark) {
    invariant(mark.length === TRACE_CONTEXT_BYTES, "a mark has 25 bytes");
    bytes.set(mark, keyEnd);
  }
  if (idempotencyKey) {
    invariant(
      idempotencyKey.key.length === DIGEST_BYTES && idempotencyKey.fingerprint.length === DIGEST_BYTES,
      "a idempotencyKey-key has 16 bytes and 16 of a fingerprint",
    );
    bytes.set(idempotencyKey.key, 1);
    bytes.set(idempotencyKey.fingerprint, 1 + DIGEST_BYTES);
  }
  bytes.set(data, header);
  return bytes;
}

/** Decodes an operation; its data is a view. */
export function decodePartOperation(bytes: Uint8Array): PartOperation {
  const first = bytes[0] ?? 0xff;
  const part = first & PART_BITS;
  const keyEnd = idempotencyKeyEnd(first);
  const header = (first & TRACE_FLAG) === 0 ? keyEnd : keyEnd + TRACE_CONTEXT_BYTES;
  const data = bytes.subarray(header);
  if ((first & IDEMPOTENCY_FLAG) === 0) return { part, idempotencyKey: null, data };
  return {
    part,
    idempotencyKey: { key: bytes.subarray(1, 1 + DIGEST_BYTES), fingerprint: bytes.subarray(1 + DIGEST_BYTES, keyEnd) },
    data,
  };
}

function idempotencyKeyEnd(first: number): number {
  return (first & IDEMPOTENCY_FLAG) === 0 ? 1 : 1 + 2 * DIGEST_BYTES;
}

/** Returns a view of the trace context in an encoded operation; null if there is none. */
export function traceContextOf(bytes: Uint8Array): Uint8Array | null {
  const first = bytes[0] ?? 0;
  if ((first & TRACE_FLAG) === 0) return null;
  const from = idempotencyKeyEnd(first);
  return bytes.subarray(from, from + TRACE_CONTEXT_BYTES);
}
