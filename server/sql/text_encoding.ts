import {
  bytesToByteString,
  byteStringToBytes,
} from "../../raft/machines/mod.ts";
import { SqlProblem } from "./sql_errors.ts";

/** Decodes UTF-8; null if the bytes are not valid PostgreSQL text. */
function decodeSqlText(bytes: Uint8Array): string | null {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true })
      .decode(bytes);
    return text.includes("\0") ? null : text;
  } catch {
    return null;
  }
}

/** Formats a byte string as text, or in bytea hex format if it is not valid text. */
export function formatTextOrHex(bytes: string): string {
  const plain = byteStringToBytes(bytes);
  return decodeSqlText(plain) ?? `\\x${plain.toHex()}`;
}

/**
 * Decodes bytes that must be valid text.
 *
 * @param what The name of the value in the error.
 * @throws {SqlProblem} If the bytes are not valid text.
 */
export function requireText(bytes: Uint8Array, what: string): string {
  const text = decodeSqlText(bytes);
  if (text !== null) return text;
  throw new SqlProblem(
    "22021",
    `${what} is not text: its bytes are no UTF-8, or hold a zero`,
    "Read it over HTTP, in base64.",
  );
}

/** Like {@linkcode requireText}, for a byte string. */
export function requireByteStringText(bytes: string, what: string): string {
  return requireText(byteStringToBytes(bytes), what);
}

/** Encodes text as a UTF-8 byte string for the key-value store. */
export function encodeSqlText(text: string): string {
  return bytesToByteString(new TextEncoder().encode(text));
}
