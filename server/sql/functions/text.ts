/**
 * Converts stored bytes to SQL text. Keys, values and log entries that were written over HTTP may hold any bytes, but
 * PostgreSQL's text must be valid UTF-8 without a zero byte.
 *
 * @module
 */
import { isUtf8 } from "node:buffer";
import { byteStringToBytes } from "../../../raft/node/mod.ts";
import { SqlProblem } from "./errors.ts";

/** Decodes UTF-8; null if the bytes are not valid PostgreSQL text. */
export function decodeSqlText(bytes: Uint8Array): string | null {
  if (!isUtf8(bytes) || bytes.includes(0)) return null;
  return new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
}

/** Formats a byte string as text, or in bytea hex format if it is not valid text. */
export function formatTextOrHex(bytes: string): string {
  const plain = byteStringToBytes(bytes);
  return decodeSqlText(plain) ?? `\\x${plain.toHex()}`;
}

/**
 * Decodes bytes that must be valid text. `what` names the value in the error.
 *
 * @throws {SqlProblem} If the bytes are not valid text.
 */
export function requireText(bytes: Uint8Array, what: string): string {
  const text = decodeSqlText(bytes);
  if (text !== null) return text;
  throw new SqlProblem(
    "22021",
    `${what} is not text: it contains invalid UTF-8 or a NUL byte`,
    "Use the HTTP API to read it as base64.",
  );
}
