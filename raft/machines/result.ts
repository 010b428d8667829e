import { createVarintReader, readByte } from "./wire.ts";

/** Why a machine refused an operation. Every member refuses the same ones. */
export const REFUSAL_REASONS = [
  "malformed",
  "invalid",
  "out_of_range",
  "full",
] as const;

/** One of {@linkcode REFUSAL_REASONS}. */
export type MachineRefusalReason = typeof REFUSAL_REASONS[number];

/** The result of an operation that changed nothing because it cannot be done. */
export interface MachineRefusal {
  readonly type: "refused";
  readonly reason: MachineRefusalReason;
  /** A human-readable explanation. */
  readonly message: string;
}

/** First byte of the result of an operation that was carried out. */
export const ACCEPTED = 0;
const REFUSED = 1;

/**
 * Encodes a refusal.
 *
 * @param reason The reason code.
 * @param message A human-readable explanation.
 * @returns The result.
 */
export function encodeMachineRefusal(
  reason: MachineRefusalReason,
  message: string,
): Uint8Array {
  const text = new TextEncoder().encode(message);
  const data = new Uint8Array(2 + text.length);
  data[0] = REFUSED;
  data[1] = REFUSAL_REASONS.indexOf(reason);
  data.set(text, 2);
  return data;
}

/**
 * Decodes a result as a refusal.
 *
 * @param data What `applyOperation` returned.
 * @returns The refusal, or null when the operation was carried out.
 * @throws {RangeError} If the bytes are not a result of one of these state machines.
 */
export function decodeMachineRefusal(data: Uint8Array): MachineRefusal | null {
  const reader = createVarintReader(data);
  const status = readByte(reader);
  if (!reader.failed && status === ACCEPTED) return null;
  const reason = REFUSAL_REASONS[readByte(reader)];
  if (reader.failed || status !== REFUSED || reason === undefined) {
    throw unreadableResultError();
  }
  const message = new TextDecoder().decode(data.subarray(reader.at));
  return { type: "refused", reason, message };
}

/**
 * Creates the error for a result that cannot be decoded.
 *
 * @returns The error.
 */
export function unreadableResultError(): RangeError {
  return new RangeError(
    "Cannot decode the result of an operation: another program or version made it; run the same version on every member",
  );
}
