/**
 * The binary format of a command in the Raft log. It is persisted, so it must not change.
 *
 * 1. One byte: the part's ID in the low seven bits, and in the high bit whether there is an idempotency key.
 * 2. If so, 16 bytes of key and 16 bytes of request fingerprint.
 * 3. The command, in the part's own encoding.
 *
 * A part is one feature's share of the replicated state; see `StatePart` in machine.ts.
 *
 * @module
 */
import { invariant, shortLivedBytes } from "../../../base/mod.ts";
import { DIGEST_BYTES } from "../http/digest.ts";
import type { IdempotencyKey } from "./idempotency.ts";

/** A command, addressed to one part of the replicated state. */
export interface PartOperation {
  /** The ID of a part, or {@linkcode NO_PART}. */
  readonly part: number;
  readonly idempotencyKey: IdempotencyKey | null;
  readonly data: Uint8Array;
}

const IDEMPOTENCY_FLAG = 0x80;
const PART_BITS = 0x7f;
const SHORT_HEADER_BYTES = 1;
const KEY_OFFSET = SHORT_HEADER_BYTES;
const FINGERPRINT_OFFSET = KEY_OFFSET + DIGEST_BYTES;
const LONG_HEADER_BYTES = FINGERPRINT_OFFSET + DIGEST_BYTES;

/** The part of an operation that only claims an idempotency key. */
export const NO_PART = 0;

/** Encodes an operation: a byte for the part, the optional idempotency key, then the data. */
export function encodePartOperation(operation: PartOperation): Uint8Array {
  const { part, idempotencyKey, data } = operation;
  const headerBytes = idempotencyKey ? LONG_HEADER_BYTES : SHORT_HEADER_BYTES;
  const bytes = shortLivedBytes(headerBytes + data.length);
  bytes[0] = part | (idempotencyKey ? IDEMPOTENCY_FLAG : 0);
  if (idempotencyKey) {
    invariant(
      idempotencyKey.key.length === DIGEST_BYTES && idempotencyKey.fingerprint.length === DIGEST_BYTES,
      "an idempotency key and its fingerprint have 16 bytes each",
    );
    bytes.set(idempotencyKey.key, KEY_OFFSET);
    bytes.set(idempotencyKey.fingerprint, FINGERPRINT_OFFSET);
  }

  bytes.set(data, headerBytes);
  return bytes;
}

/** Decodes an operation; its fields are views into `bytes`. */
export function decodePartOperation(bytes: Uint8Array): PartOperation {
  // An empty entry decodes to an unknown part, which the state machine rejects.
  const first = bytes[0] ?? 0xff;
  const part = first & PART_BITS;
  if ((first & IDEMPOTENCY_FLAG) === 0) return { part, idempotencyKey: null, data: bytes.subarray(SHORT_HEADER_BYTES) };

  const key = bytes.subarray(KEY_OFFSET, FINGERPRINT_OFFSET);
  const fingerprint = bytes.subarray(FINGERPRINT_OFFSET, LONG_HEADER_BYTES);
  return { part, idempotencyKey: { key, fingerprint }, data: bytes.subarray(LONG_HEADER_BYTES) };
}
