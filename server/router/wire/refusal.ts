/** The SQLSTATE, message and hint with which a client is refused. */
export interface ClientRefusal {
  readonly code: "57P03" | "53300" | "08006" | "08P01" | "28000";
  readonly message: string;
  readonly hint: string;
}

/** The response that declines an encryption request. */
export const NO_ENCRYPTION: Uint8Array = Uint8Array.of("N".charCodeAt(0));

/**
 * Encodes a refusal as PostgreSQL would.
 *
 * @param refusal The error fields.
 * @returns An `ErrorResponse`.
 */
export function encodeClientRefusal(
  { code, message, hint }: ClientRefusal,
): Uint8Array {
  const fields = [
    "SFATAL",
    "VFATAL",
    `C${code}`,
    `M${message}`,
    ...hint === "" ? [] : [`H${hint}`],
  ];
  const body = new TextEncoder().encode(`${fields.join("\0")}\0\0`);
  const bytes = new Uint8Array(5 + body.length);
  bytes[0] = "E".charCodeAt(0);
  new DataView(bytes.buffer).setUint32(1, 4 + body.length);
  bytes.set(body, 5);
  return bytes;
}
