/**
 * Represents arbitrary bytes in JSON. A field such as `value` holds UTF-8 text, and its twin `value_base64` anything
 * else. A request or a response has at most one of the two.
 *
 * @module
 */
import { isUtf8 } from "node:buffer";
import { type ByteString, byteStringToBytes, textToByteString } from "../../raft/node/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import type { KvRecord } from "./operation.ts";
import type { KvRecordJson } from "./schemas.ts";

export function kvRecordToJson(record: KvRecord): KvRecordJson {
  return {
    ...bytesToJson("key", record.key),
    ...bytesToJson("value", record.value),
    create_revision: record.createRevision,
    mod_revision: record.modRevision,
    version: record.version,
  };
}

/** Encodes bytes for a response: as text if they are valid UTF-8, otherwise in base64. */
export function bytesToJson(name: string, value: ByteString): Record<string, string> {
  const bytes = byteStringToBytes(value);
  if (!isUtf8(bytes)) return { [`${name}_base64`]: btoa(value) };
  // `ignoreBOM` keeps a leading byte order mark, which is part of the stored value.
  return { [name]: new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes) };
}

/** Converts a field given as text or base64 to a byte string; undefined if both are absent. */
export function parseBytesField(
  name: string,
  text: string | undefined,
  base64: string | undefined,
): string | undefined {
  if (text !== undefined && base64 !== undefined) {
    throw new Problem("bad_request", `${name} and ${name}_base64 are mutually exclusive`);
  }
  if (text !== undefined) return textToByteString(text);
  return base64 === undefined ? undefined : fromBase64(name, base64);
}

/** Decodes base64 into a byte string. Invalid input throws a problem that names the field `name`. */
export function fromBase64(name: string, base64: string): string {
  try {
    return atob(base64);
  } catch (error) {
    if (!(error instanceof DOMException)) throw error;
    throw new Problem("bad_request", `${name}: invalid base64`);
  }
}
