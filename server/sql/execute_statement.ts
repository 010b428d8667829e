import { SQL_FUNCTIONS, SQL_VIEWS, type SqlField, type SqlFunction, type SqlType } from "../../pg/sql/mod.ts";
import type { CallDeadline } from "../platform/http/problem.ts";
import { FAILOVER_OPERATIONS, GROUP_VIEWS, HEALTH_OPERATIONS, STATE_OPERATIONS } from "./cluster_functions.ts";
import type { BridgeContext, BridgeOperation, PendingSqlCall } from "./context.ts";
import { EXECUTE_OPERATIONS, KV_OPERATIONS, LOG_OPERATIONS } from "./data_functions.ts";
import { MEMBER_OPERATIONS, MEMBER_VIEWS } from "./member_functions.ts";
import { type BridgeArgument, type BridgeStatement, SqlProblem } from "./statement.ts";

/** A result set: column names, and rows as text. */
interface ResultSet {
  readonly columns: readonly string[];
  readonly rows: readonly (readonly (string | null)[])[];
}

/** The authenticated client: a role, or the extension, which has checked its caller's privileges itself. */
export type Principal = "extension" | "monitor" | "admin";

/** The principal and the deadline of a statement. */
interface SqlCaller {
  readonly principal: Principal;
  readonly deadline: CallDeadline;
}

/** All operations by name. */
export const BRIDGE_OPERATIONS: ReadonlyMap<string, BridgeOperation> = new Map(Object.entries({
  ...STATE_OPERATIONS,
  ...MEMBER_OPERATIONS,
  ...MEMBER_VIEWS,
  ...GROUP_VIEWS,
  ...LOG_OPERATIONS,
  ...KV_OPERATIONS,
  ...HEALTH_OPERATIONS,
  ...FAILOVER_OPERATIONS,
  ...EXECUTE_OPERATIONS,
}));

const CHANGING: ReadonlySet<string> = new Set([
  // Called from a function that has its own SQL body.
  "pgraft_execute",
  ...SQL_FUNCTIONS.flatMap(({ implementation }) =>
    implementation.kind === "call" && implementation.changes ? [implementation.operation] : []
  ),
]);

/** Whether a statement changes state, so that its outcome may be unknown after a failure. */
export function isMutatingStatement(statement: BridgeStatement): boolean {
  if (statement.kind === "call") return CHANGING.has(statement.operation);
  if (statement.kind !== "select") return false;
  return SQL_FUNCTIONS.some(({ name, implementation }) =>
    name === statement.name && implementation.kind === "call" && implementation.changes
  );
}

/**
 * Executes a statement.
 *
 * @throws {Error} When it failed; see `toSqlError`.
 */
export async function executeStatement(
  context: BridgeContext,
  statement: Extract<BridgeStatement, { kind: "call" | "select" }>,
  caller: SqlCaller,
): Promise<ResultSet> {
  if (statement.kind === "select") return await executeSelect(context, statement, caller);
  if (caller.principal !== "extension") throw new SqlProblem("42501", "Only the extension may use CALL");
  const result = await run(context, statement.operation, statement.arguments, caller.deadline);
  const json = Array.isArray(result) ? { rows: result } : { value: result };
  return { columns: ["answer"], rows: [[asciiJson(json)]] };
}

async function run(
  context: BridgeContext,
  operation: string,
  args: readonly BridgeArgument[],
  deadline: CallDeadline,
): Promise<unknown> {
  const perform = BRIDGE_OPERATIONS.get(operation);
  if (!perform) {
    throw new SqlProblem(
      "42883",
      `The agent does not know "${operation}"`,
      "Run the same version of pgraft as that of the extension, or a later one.",
    );
  }
  if (!CHANGING.has(operation)) return await perform(context, args, deadline);
  const change: PendingSqlCall = { operation, arguments: args };
  context.pending.add(change);
  try {
    return await perform(context, args, deadline);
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

async function executeSelect(
  context: BridgeContext,
  { name, arguments: args }: Extract<BridgeStatement, { kind: "select" }>,
  { principal, deadline }: SqlCaller,
): Promise<ResultSet> {
  if (args === null) {
    const view = SQL_VIEWS.find((one) => one.name === name);
    if (!view) throw new SqlProblem("42P01", `There is no view "${name}" here`);
    if (principal === "monitor" && view.access === "admin") {
      throw new SqlProblem("42501", `Only pgraft_admin may read ${name}`);
    }
    return toResultSet(view.columns, await run(context, view.operation, [], deadline));
  }
  const row = SQL_FUNCTIONS.find((one) => one.name === name && fits(one, args));
  if (!row) throw new SqlProblem("42883", `There is no function ${name} that takes these values`);
  if (principal === "monitor" && row.access === "admin") {
    throw new SqlProblem("42501", `Only pgraft_admin may call ${name}`);
  }
  const { implementation, returns } = row;
  if (implementation.kind === "refuse") throw new SqlProblem("0A000", implementation.why, implementation.instead);
  if (implementation.kind === "body") throw new SqlProblem("0A000", `${name} needs a database: call it in PostgreSQL`);
  const result = await run(context, implementation.operation, args, deadline);
  return returns.kind === "rows" ? toResultSet(returns.columns, result) : { columns: [name], rows: [[asText(result)]] };
}

function fits(row: SqlFunction, args: readonly BridgeArgument[]): boolean {
  const { arguments: fields } = row;
  if (args.length > fields.length) return false;
  return fields.every(({ type, default: fallback }, i) => {
    const value = args[i];
    return value === undefined ? fallback !== undefined : value === null || isOf(value, type);
  });
}

function isOf(value: Exclude<BridgeArgument, null>, type: SqlType): boolean {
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

function toResultSet(columns: readonly SqlField[], result: unknown): ResultSet {
  const rows = Array.isArray(result) ? result : [];
  return {
    columns: columns.map(({ name }) => name),
    rows: rows.map((row: Record<string, unknown>) => columns.map(({ name }) => asText(row[name]))),
  };
}

function asText(value: unknown): string | null {
  if (value === null || value === undefined) return null;
  if (typeof value === "boolean") return value ? "t" : "f";
  if (typeof value === "object") return JSON.stringify(value);
  return String(value);
}
