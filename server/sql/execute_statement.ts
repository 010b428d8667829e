import {
  SQL_FUNCTIONS,
  SQL_VIEWS,
  type SqlField,
  type SqlFunction,
  type SqlType,
} from "../../pg/sql/mod.ts";
import type { CallEnd } from "../request/mod.ts";
import type { BridgeContext, PendingChange } from "./context.ts";
import { OPERATIONS } from "./operations/all.ts";
import { SqlProblem } from "./sql_errors.ts";
import type { Argument, Statement } from "./statement.ts";

/** A result set: column names, and rows as text. */
export interface Answer {
  readonly columns: readonly string[];
  readonly rows: readonly (readonly (string | null)[])[];
}

/** The authenticated client: a role, or the extension, which has checked its caller's privileges itself. */
export type Asker = "extension" | "monitor" | "admin";

/** The principal and the deadline of a statement. */
export interface Caller {
  readonly asker: Asker;
  readonly end: CallEnd;
}

/** An operation's name, and whether it changes state. */
interface Known {
  readonly operation: string;
  readonly changes: boolean;
}

const CHANGING: ReadonlySet<string> = new Set([
  // Called from a function that has its own SQL body.
  "pgraft_execute",
  ...SQL_FUNCTIONS.flatMap(({ does }) =>
    does.kind === "call" && does.changes ? [does.operation] : []
  ),
]);

/** Whether a statement changes state, so that its outcome may be unknown after a failure. */
export function changesSomething(statement: Statement): boolean {
  if (statement.kind === "call") return CHANGING.has(statement.operation);
  if (statement.kind !== "select") return false;
  return SQL_FUNCTIONS.some(({ name, does }) =>
    name === statement.name && does.kind === "call" && does.changes
  );
}

/**
 * Executes a statement.
 *
 * @param context The node.
 * @param statement The parsed statement.
 * @param caller The principal and the deadline.
 * @returns The result set.
 * @throws {Error} When it failed; see `failureOf`.
 */
export async function answer(
  context: BridgeContext,
  statement: Extract<Statement, { kind: "call" | "select" }>,
  caller: Caller,
): Promise<Answer> {
  if (statement.kind === "select") {
    return await answerSelect(context, statement, caller);
  }
  if (caller.asker !== "extension") {
    throw new SqlProblem("42501", "Only the extension may use CALL");
  }
  const { operation } = statement;
  const known = { operation, changes: CHANGING.has(operation) };
  const result = await run(context, known, statement.arguments, caller.end);
  const json = Array.isArray(result) ? { rows: result } : { value: result };
  return { columns: ["answer"], rows: [[asciiJson(json)]] };
}

async function run(
  context: BridgeContext,
  { operation, changes }: Known,
  args: readonly Argument[],
  end: CallEnd,
): Promise<unknown> {
  const perform = OPERATIONS.get(operation);
  if (!perform) {
    throw new SqlProblem(
      "42883",
      `The agent does not know "${operation}"`,
      "Run the same version of pgraft as that of the extension, or a later one.",
    );
  }
  if (!changes) return await perform(context, args, end);
  const change: PendingChange = { operation, arguments: args };
  context.pending.add(change);
  try {
    return await perform(context, args, end);
  } finally {
    context.pending.delete(change);
  }
}

/** Escapes JSON to ASCII, which every database encoding can represent. */
function asciiJson(value: unknown): string {
  return JSON.stringify(value).replaceAll(
    /[\u0080-\uffff]/g,
    (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

async function answerSelect(
  context: BridgeContext,
  { name, arguments: args }: Extract<Statement, { kind: "select" }>,
  { asker, end }: Caller,
): Promise<Answer> {
  if (args === null) {
    const view = SQL_VIEWS.find((one) => one.name === name);
    if (!view) {
      throw new SqlProblem("42P01", `There is no view "${name}" here`);
    }
    if (asker === "monitor" && view.access === "admin") {
      throw new SqlProblem("42501", `Only pgraft_admin may read ${name}`);
    }
    const known = { operation: view.operation, changes: false };
    return shown(view.columns, await run(context, known, [], end));
  }
  const row = SQL_FUNCTIONS.find((one) => one.name === name && fits(one, args));
  if (!row) {
    throw new SqlProblem(
      "42883",
      `There is no function ${name} that takes these values`,
    );
  }
  if (asker === "monitor" && row.access === "admin") {
    throw new SqlProblem("42501", `Only pgraft_admin may call ${name}`);
  }
  return await answerFunction(context, row, args, end);
}

async function answerFunction(
  context: BridgeContext,
  row: SqlFunction,
  args: readonly Argument[],
  end: CallEnd,
): Promise<Answer> {
  const { does, returns } = row;
  if (does.kind === "refuse") {
    throw new SqlProblem("0A000", does.why, does.instead);
  }
  if (does.kind === "body") {
    throw new SqlProblem(
      "0A000",
      `${row.name} needs a database: call it in PostgreSQL`,
    );
  }
  const result = await run(context, does, args, end);
  return returns.kind === "rows"
    ? shown(returns.columns, result)
    : { columns: [row.name], rows: [[asText(result)]] };
}

function fits(row: SqlFunction, args: readonly Argument[]): boolean {
  const { arguments: fields } = row;
  if (args.length > fields.length) return false;
  return fields.every(({ type, default: fallback }, i) => {
    const value = args[i];
    return value === undefined
      ? fallback !== undefined
      : value === null || isOf(value, type);
  });
}

function isOf(value: Exclude<Argument, null>, type: SqlType): boolean {
  switch (type) {
    case "boolean":
      return typeof value === "boolean";
    case "integer":
    case "bigint":
    case "double precision":
      return typeof value === "number";
    case "text":
    case "jsonb":
    case "timestamptz":
      return typeof value === "string";
  }
}

function shown(columns: readonly SqlField[], result: unknown): Answer {
  const rows = Array.isArray(result) ? result : [];
  return {
    columns: columns.map(({ name }) => name),
    rows: rows.map((row: Record<string, unknown>) =>
      columns.map(({ name }) => asText(row[name]))
    ),
  };
}

function asText(value: unknown): string | null {
  if (value === null || value === undefined) return null;
  if (typeof value === "boolean") return value ? "t" : "f";
  if (typeof value === "object") return JSON.stringify(value);
  return String(value);
}
