/**
 * Parses the two statements that the bridge, the socket behind pgraft's SQL functions, understands. A call is `CALL`
 * followed by JSON such as `{"operation":"pgraft_kv_get","arguments":["a"]}`. The JSON is in hexadecimal, so it needs
 * no quoting and is the same in every encoding.
 *
 * @module
 */
import { nullIf } from "../../base/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import type { BridgeArgument, BridgeCall } from "./functions/call.ts";

const CALL = /^CALL ([0-9a-f]*)$/;
const SET_ENCODING = /^set\s+client_encoding\s+to\s+'([A-Za-z0-9_-]{1,32})'$/i;

const MAX_ARGUMENTS = 8;

/** A parsed client statement. */
export type BridgeStatement =
  | BridgeCall
  /** Sent by libpq if the database's encoding differs from the bridge's. */
  | { readonly kind: "set_encoding"; readonly encoding: string };

/**
 * Parses a statement. This is not SQL: only what the extension and its libpq send.
 *
 * @param text The query, without the terminating zero byte.
 * @throws {Problem} When it is anything else.
 */
export function parseStatement(text: string): BridgeStatement {
  const call = CALL.exec(text);
  if (call) return parseCall(call[1] ?? "");
  const encoding = SET_ENCODING.exec(text)?.[1];
  if (encoding !== undefined) return { kind: "set_encoding", encoding };
  throw new Problem("bad_request", "This is an internal pgraft socket. Connect to PostgreSQL to call pgraft functions");
}

function parseCall(hex: string): BridgeCall {
  const json = decodeHexJson(hex);
  const operation = json?.operation;
  const values = json?.arguments;
  if (typeof operation === "string" && Array.isArray(values)) {
    const checked = values.map(asArgument);
    if (checked.length <= MAX_ARGUMENTS) return { kind: "call", operation, arguments: checked };
  }
  throw new Problem("bad_request", "Malformed function call");
}

/** Returns null for invalid hexadecimal or JSON (a `SyntaxError`), and for invalid UTF-8 (a `TypeError`). */
function decodeHexJson(hex: string): Record<string, unknown> | null {
  try {
    return JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(Uint8Array.fromHex(hex)));
  } catch (error) {
    return nullIf(SyntaxError, TypeError)(error);
  }
}

function asArgument(value: unknown): BridgeArgument {
  if (value === null || typeof value === "string" || typeof value === "boolean") return value;
  if (typeof value === "number" && Number.isSafeInteger(value)) return value;
  throw new Problem("bad_request", "A function argument is out of range");
}
