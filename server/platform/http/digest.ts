/**
 * The fixed-size hash of idempotency keys and requests. It is stored in the Raft log, so it must not change.
 *
 * @module
 */
import { createHash } from "node:crypto";

/** The size of a short digest. It is part of the format of log entries. */
export const DIGEST_BYTES = 16;

/** Hashes a text to 16 bytes. Idempotency keys are stored in this form. */
export function shortDigestOf(text: string): Uint8Array {
  return createHash("sha256").update(text).digest().subarray(0, DIGEST_BYTES);
}
