import { SQL_FUNCTIONS } from "../../pg/sql/mod.ts";
import type { AuditKind } from "../observe/mod.ts";
import type { AuditCaller } from "../request/mod.ts";
import { isMutatingStatement, type Principal } from "./execute_statement.ts";
import type { BridgeArgument, BridgeStatement } from "./statement.ts";

/** The audit record of a call. */
export interface AuditedStatement {
  readonly kind: AuditKind;
  readonly caller: AuditCaller;
  readonly call: string;
  readonly request: Readonly<Record<string, BridgeArgument>>;
}

const CALLERS: Readonly<Record<Principal, AuditCaller>> = {
  extension: "sql function",
  monitor: "sql monitor",
  admin: "sql admin",
};

/** The arguments that the SQL body of pgraft_execute passes to the agent. */
const EXECUTE_ARGUMENTS = ["sql", "kind", "database", "role"] as const;

/**
 * Builds the audit record of a statement; null if the statement changes nothing.
 *
 * @param statement The parsed statement.
 * @param principal The authenticated client.
 */
export function auditRecordOf(
  statement: BridgeStatement,
  principal: Principal,
): AuditedStatement | null {
  if (statement.kind !== "call" && statement.kind !== "select") return null;
  const name = statement.kind === "call" ? statement.operation : statement.name;
  if (!isMutatingStatement(statement)) return null;
  const row = SQL_FUNCTIONS.find((one) => one.name === name);
  const kind = row?.audit ?? "control";
  if (kind === "none") return null;
  const operation = row?.implementation.kind === "call"
    ? row.implementation.operation
    : name;
  const values = statement.arguments ?? [];
  const names = argumentsOf(name, operation, values.length);
  return {
    kind,
    caller: CALLERS[principal],
    call: name,
    request: Object.fromEntries(
      values.map((value, at) => [names[at] ?? `argument ${at + 1}`, value]),
    ),
  };
}

function argumentsOf(
  name: string,
  operation: string,
  count: number,
): readonly string[] {
  if (name === "pgraft_execute") return EXECUTE_ARGUMENTS;
  const row = SQL_FUNCTIONS.find((one) =>
    one.implementation.kind === "call" &&
    one.implementation.operation === operation &&
    one.arguments.length === count
  );
  return row?.arguments.map((one) => one.name) ?? [];
}
