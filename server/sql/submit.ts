import {
  RAFT_OPERATION_KINDS,
  type RaftOperationKind,
} from "../../raft/mod.ts";
import type { SQL_OPERATION_RESPONSE } from "../kv/schemas.ts";
import { Problem } from "../platform/http/problem.ts";
import type { JsonOf } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import {
  SQL_QUEUE,
  type SqlCommand,
  type SqlOperation,
  type SqlResult,
} from "./queue.ts";
import { redactSqlLiterals, whyNotReplicable } from "./statements.ts";

/** The operation kinds allowed for replicated SQL. */
const SQL_KINDS: readonly RaftOperationKind[] = RAFT_OPERATION_KINDS
  .filter((kind) => kind !== "config_change" && kind !== "snapshot");

/** A request to run SQL in a database as a role. */
interface SqlSubmission {
  readonly sql: string;
  readonly kind: string;
  readonly database: string;
  readonly role: string;
}

function isKind(kind: string): kind is RaftOperationKind {
  return SQL_KINDS.some((one) => one === kind);
}

/**
 * Validates a submission, and makes the command for it.
 *
 * @param submission The request.
 * @returns The command.
 * @throws {Problem} If the submission is invalid. Nothing was appended.
 */
export function submissionOf(
  { sql, kind, database, role }: SqlSubmission,
): SqlCommand {
  if (!isKind(kind)) {
    throw new Problem(
      "bad_request",
      `invalid kind "${kind}": it is one of ${SQL_KINDS.join(", ")}`,
    );
  }
  if (database === "" || role === "") {
    throw new Problem("bad_request", "Name the database and the role");
  }
  const why = whyNotReplicable(sql);
  if (why !== null) throw new Problem("bad_request", why);
  const atMs = Date.now();
  return { type: "submit", kind, sql, database, role, atMs };
}

/**
 * Returns the index of a submission that was queued.
 *
 * @returns The operation's index.
 * @throws {Problem} When it was refused.
 */
export function submissionIndex(answer: SqlResult): number {
  if (answer.kind === "queued") return answer.index;
  const why = answer.kind === "refused"
    ? answer.why
    : "The SQL operation was not queued";
  throw new Problem("busy", why);
}

/** Finds an operation by index in the local state; null if it is unknown. */
export function findSqlOperation(
  { machine }: LocalNode,
  index: number,
): SqlOperation | null {
  return machine.get(SQL_QUEUE).operations.find((one) => one.index === index) ??
    null;
}

/** Waits until an operation has finished or the timeout expires. */
export async function waitForSqlOperation(
  node: LocalNode,
  index: number,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<SqlOperation | null> {
  await node.waitFor(
    () => (findSqlOperation(node, index)?.outcome ?? null) !== null,
    timeoutMs,
    signal,
  );
  return findSqlOperation(node, index);
}

/** Formats an operation for HTTP and SQL. Literals are redacted, because they may be passwords. */
export function operationToJson(
  operation: SqlOperation,
): JsonOf<typeof SQL_OPERATION_RESPONSE> {
  const { outcome } = operation;
  return {
    raft_index: operation.index,
    kind: operation.kind,
    state: outcome?.state ?? "waiting",
    sqlstate: outcome?.sqlState || null,
    error: outcome?.message || null,
    database: operation.database,
    role: operation.role,
    sql: redactSqlLiterals(operation.sql),
    submitted_at: new Date(operation.submittedAtMs).toISOString(),
    finished_at: outcome ? new Date(outcome.atMs).toISOString() : null,
    epoch: outcome?.epoch ?? null,
  };
}
