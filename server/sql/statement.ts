import { Problem } from "../request/mod.ts";

/** An argument of an SQL function. */
export type BridgeArgument = string | number | boolean | null;

/** A parsed client statement. */
export type BridgeStatement =
  /** A call from the extension. The result is one row of JSON. */
  | {
    readonly kind: "call";
    readonly operation: string;
    readonly arguments: readonly BridgeArgument[];
  }
  /** A user's SELECT of a function or view. The result has ordinary columns. */
  | {
    readonly kind: "select";
    readonly name: string;
    readonly arguments: readonly BridgeArgument[] | null;
  }
  /** Fetches the result of the call in the extension's startup message. */
  | { readonly kind: "answer" }
  /** Sent by libpq if the database's encoding differs from the bridge's. */
  | { readonly kind: "set_encoding"; readonly encoding: string }
  | { readonly kind: "empty" };

const CALL = /^CALL ([0-9a-f]*)$/;
const SET_ENCODING = /^set\s+client_encoding\s+to\s+'([A-Za-z0-9_-]{1,32})'$/i;
const SELECT =
  /^select\s+(?:\*\s+from\s+)?(?:(?:pgraft|public)\s*\.\s*)?([a-z_][a-z0-9_]{0,62})\s*(?:\(([^]*)\))?$/i;
const VALUE =
  /\s*(?:(null|true|false)\b|(-?\d{1,15})(?![\w.])|'((?:[^']|'')*)')\s*/iy;

/** The maximum number of arguments. */
const MAX_ARGUMENTS = 8;

/**
 * Parses a statement. This is not full SQL: only one function call with literals, or one view.
 *
 * @param text The query, without the terminating zero byte.
 * @returns The statement.
 * @throws {Problem} When it is anything else.
 *
 * @example Usage
 * ```ts
 * import { parseStatement } from "./statement.ts";
 *
 * const asked = parseStatement("SELECT pgraft_kv_get('a''b');");
 * if (asked.kind !== "select" || asked.arguments?.[0] !== "a'b") throw new Error("A key was asked for");
 * ```
 */
export function parseStatement(text: string): BridgeStatement {
  const call = CALL.exec(text);
  if (call) return parseCall(call[1] ?? "");
  if (text === "ANSWER") return { kind: "answer" };
  const line = text.trim().replace(/;\s*$/, "").trim();
  if (line === "") return { kind: "empty" };
  const encoding = SET_ENCODING.exec(line)?.[1];
  if (encoding !== undefined) return { kind: "set_encoding", encoding };
  const select = SELECT.exec(line);
  if (!select) throw notUnderstood();
  const [, name = "", values] = select;
  return {
    kind: "select",
    name: name.toLowerCase(),
    arguments: values === undefined ? null : parseValues(values),
  };
}

function notUnderstood(): Problem {
  return new Problem(
    "bad_request",
    "This is pgraft's bridge, not PostgreSQL: it takes SELECT pgraft_function(values) and SELECT * FROM pgraft.view only",
  );
}

function parseCall(hex: string): BridgeStatement {
  try {
    const json = new TextDecoder("utf-8", { fatal: true }).decode(
      Uint8Array.fromHex(hex),
    );
    const { operation, arguments: values }: Record<string, unknown> = JSON
      .parse(json);
    if (typeof operation === "string" && Array.isArray(values)) {
      const checked = values.map(asArgument);
      if (checked.length <= MAX_ARGUMENTS) {
        return { kind: "call", operation, arguments: checked };
      }
    }
  } catch (error) {
    if (error instanceof Problem) throw error;
  }
  throw new Problem("bad_request", "The call can't be read");
}

function asArgument(value: unknown): BridgeArgument {
  if (
    value === null || typeof value === "string" || typeof value === "boolean"
  ) return value;
  if (typeof value === "number" && Number.isSafeInteger(value)) return value;
  throw new Problem("bad_request", "A value of the call is out of range");
}

function parseValues(text: string): BridgeArgument[] {
  if (text.trim() === "") return [];
  const values: BridgeArgument[] = [];
  let at = 0;
  while (values.length < MAX_ARGUMENTS) {
    VALUE.lastIndex = at;
    const match = VALUE.exec(text);
    if (!match) throw notUnderstood();
    values.push(valueOf(match));
    at = VALUE.lastIndex;
    if (at === text.length) return values;
    if (text[at] !== ",") throw notUnderstood();
    at += 1;
  }
  throw notUnderstood();
}

function valueOf([, word, number, quoted]: RegExpExecArray): BridgeArgument {
  if (quoted !== undefined) return quoted.replaceAll("''", "'");
  if (number !== undefined) return Number(number);
  const lower = (word ?? "").toLowerCase();
  return lower === "null" ? null : lower === "true";
}
