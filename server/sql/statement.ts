import type { ErrorFields } from "../../pg/protocol/mod.ts";
import { byteStringToBytes } from "../../raft/node/mod.ts";
import { Problem, type ProblemCode } from "../platform/http/problem.ts";
import { problemOf } from "../platform/http/request_handler.ts";

const CALL = /^CALL ([0-9a-f]*)$/;
const SET_ENCODING = /^set\s+client_encoding\s+to\s+'([A-Za-z0-9_-]{1,32})'$/i;

/** The maximum number of arguments. */
const MAX_ARGUMENTS = 8;

/** An argument of an SQL function. */
export type BridgeArgument = string | number | boolean | null;

/** A call from the extension. The result is one row of JSON. */
export interface BridgeCall {
  readonly kind: "call";
  readonly operation: string;
  readonly arguments: readonly BridgeArgument[];
}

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
  throw new Problem("bad_request", "This is pgraft's bridge, not PostgreSQL: call pgraft's functions in a database");
}

function parseCall(hex: string): BridgeCall {
  try {
    const json = new TextDecoder("utf-8", { fatal: true }).decode(Uint8Array.fromHex(hex));
    const { operation, arguments: values }: Record<string, unknown> = JSON.parse(json);
    if (typeof operation === "string" && Array.isArray(values)) {
      const checked = values.map(asArgument);
      if (checked.length <= MAX_ARGUMENTS) return { kind: "call", operation, arguments: checked };
    }
  } catch (error) {
    if (error instanceof Problem) throw error;
  }
  throw new Problem("bad_request", "The call can't be read");
}

function asArgument(value: unknown): BridgeArgument {
  if (value === null || typeof value === "string" || typeof value === "boolean") return value;
  if (typeof value === "number" && Number.isSafeInteger(value)) return value;
  throw new Problem("bad_request", "A value of the call is out of range");
}

export function requireTextArgument(args: readonly BridgeArgument[], at: number, name: string): string {
  const value = args[at];
  if (typeof value === "string") return value;
  throw missing(name, value);
}

/** Returns a required numeric argument within a range. */
export function requireNumberArgument(
  args: readonly BridgeArgument[],
  at: number,
  name: string,
  { min = 0, max = Number.MAX_SAFE_INTEGER } = {},
): number {
  const value = args[at];
  if (typeof value !== "number") throw missing(name, value);
  if (value >= min && value <= max) return value;
  throw new SqlProblem("22023", `invalid ${name}: ${value} is not from ${min} to ${max}`);
}

export function requireBooleanArgument(args: readonly BridgeArgument[], at: number, name: string): boolean {
  const value = args[at];
  if (typeof value === "boolean") return value;
  throw missing(name, value);
}

function missing(name: string, value: BridgeArgument | undefined): SqlProblem {
  return value === null || value === undefined
    ? new SqlProblem("22004", `${name} is NULL: give a value`)
    : new SqlProblem("42804", `${name}: ${value} is of another type`);
}

/** The SQLSTATE of each problem code: PostgreSQL's where one fits, else pgraft's own class `RF`. */
const SQL_STATES: Readonly<Record<ProblemCode, string>> = {
  bad_request: "22023",
  unauthorized: "28000",
  forbidden: "42501",
  not_found: "P0002",
  method_not_allowed: "0A000",
  request_timeout: "57014",
  conflict: "55000",
  precondition_failed: "55000",
  compacted: "55000",
  too_large: "54000",
  key_reused: "22023",
  busy: "53000",
  internal: "XX000",
  not_leader: "RF002",
  no_quorum: "RF002",
  stopping: "57P03",
  outcome_unknown: "40003",
};

const HINTS: Partial<Readonly<Record<ProblemCode, string>>> = {
  busy: "Nothing happened: try again.",
  not_leader: "Nothing happened: the leader has changed, so try again.",
  no_quorum: "Nothing happened: try again once a leader is known.",
  outcome_unknown: "It may have happened, or may happen yet: look before you repeat it.",
  too_large: "Nothing happened.",
};

/** A problem with an explicit SQLSTATE. */
export class SqlProblem extends Problem {
  constructor(readonly sqlState: string, message: string, hint?: string) {
    super("bad_request", message, hint === undefined ? {} : { extra: { hint } });
  }
}

/** Converts an error to the fields of an ErrorResponse. `changes` says whether the failed statement changes state. */
export function toSqlError(error: unknown, changes: boolean): ErrorFields {
  const problem = problemOf(error, changes);
  const { message, options: { extra } } = problem;
  const sqlState = problem instanceof SqlProblem ? problem.sqlState : SQL_STATES[problem.code];
  const hint = typeof extra?.hint === "string" ? extra.hint : HINTS[problem.code];
  return { severity: "ERROR", sqlState, message, ...(hint === undefined ? {} : { hint }) };
}

/** Decodes UTF-8; null if the bytes are not valid PostgreSQL text. */
export function decodeSqlText(bytes: Uint8Array): string | null {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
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
 * Decodes bytes that must be valid text. `what` names the value in the error.
 *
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
