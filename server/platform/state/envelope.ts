import { invariant, shortLivedBytes } from "../../../base/mod.ts";
import { DIGEST_BYTES } from "../http/digest.ts";
import type { IdempotencyKey } from "./idempotency.ts";

export interface PartOperation {
  /** The ID of a part; 0 for an operation without effect. */
  readonly part: number;
  readonly idempotencyKey: IdempotencyKey | null;
  readonly data: Uint8Array;
}

const IDEMPOTENCY_FLAG = 0x80;
const PART_BITS = 0x7f;

/** Encodes an operation: a byte for the part, the optional idempotency key, then the data. */
export function encodePartOperation(operation: PartOperation): Uint8Array {
  const { part, idempotencyKey, data } = operation;
  const header = idempotencyKey ? 1 + 2 * DIGEST_BYTES : 1;
  const bytes = shortLivedBytes(header + data.length);
  bytes[0] = part | (idempotencyKey ? IDEMPOTENCY_FLAG : 0);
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
  if ((first & IDEMPOTENCY_FLAG) === 0) return { part, idempotencyKey: null, data: bytes.subarray(1) };
  const header = 1 + 2 * DIGEST_BYTES;
  return {
    part,
    idempotencyKey: { key: bytes.subarray(1, 1 + DIGEST_BYTES), fingerprint: bytes.subarray(1 + DIGEST_BYTES, header) },
    data: bytes.subarray(header),
  };
}
