/**
 * Conventions for what a state machine hands to Raft: the result of an accepted or refused operation, and the pieces of
 * a snapshot. They are optional; Raft itself treats both as opaque bytes.
 *
 * ```text
 * accepted result   ACCEPTED | data defined by the state machine
 * refused result    REFUSED | reason (1 byte) | message in UTF-8
 * ```
 *
 * @module
 */

/** Why a state machine refused an operation. A reason is encoded as its position, so only append to this list. */
const REFUSAL_REASONS = ["malformed", "invalid", "out_of_range", "full"] as const;
/** First byte of the result of an operation that was carried out. */
export const ACCEPTED = 0;
const REFUSED = 1;
/** A refusal is the status byte, the reason, and then the message. */
const REFUSAL_HEADER_BYTES = 2;
/** The target size of a snapshot piece; one large record may exceed it. */
export const PIECE_BYTES = 64 * 1024;

/** One of {@linkcode REFUSAL_REASONS}. */
type MachineRefusalReason = typeof REFUSAL_REASONS[number];

/** The result of an operation that changed nothing because it cannot be done. */
export interface MachineRefusal {
  readonly type: "refused";
  readonly reason: MachineRefusalReason;
  /** A human-readable explanation. */
  readonly message: string;
}

/** Encodes a refusal for `applyOperation` to return. Throwing there instead would stop the node. */
export function encodeMachineRefusal(reason: MachineRefusalReason, message: string): Uint8Array {
  const text = new TextEncoder().encode(message);
  const data = new Uint8Array(REFUSAL_HEADER_BYTES + text.length);
  data[0] = REFUSED;
  data[1] = REFUSAL_REASONS.indexOf(reason);
  data.set(text, REFUSAL_HEADER_BYTES);
  return data;
}

/**
 * Decodes the result of `applyOperation` as a refusal; null if the operation was carried out.
 *
 * @throws {RangeError} If the bytes follow neither layout.
 */
export function decodeMachineRefusal(data: Uint8Array): MachineRefusal | null {
  const [status, code] = data;
  if (status === ACCEPTED) return null;
  if (status !== REFUSED || code === undefined) throw unreadableResultError();
  const reason = REFUSAL_REASONS[code];
  if (reason === undefined) throw unreadableResultError();
  const message = new TextDecoder().decode(data.subarray(REFUSAL_HEADER_BYTES));
  return { type: "refused", reason, message };
}

/** The error for an operation's result that cannot be decoded. */
export function unreadableResultError(): RangeError {
  return new RangeError(
    "Cannot decode an operation result from another program or version; run the same version on every member",
  );
}

/** The error for a snapshot that cannot be restored. `what` gives the reason, such as "it ends early". */
export function badSnapshotError(what: string): RangeError {
  return new RangeError(`Cannot restore the snapshot: ${what}; fetch it again from another member`);
}
