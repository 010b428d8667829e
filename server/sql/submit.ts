import {
  RAFT_OPERATION_KINDS,
  type RaftOperationKind,
  type RaftServer,
} from "../../raft/mod.ts";
import type { SQL_OPERATION_RESPONSE } from "../kv/schemas.ts";
import { Problem } from "../platform/http/problem.ts";
import type { JsonOf } from "../platform/http/schemas.ts";
import type { NodeMachine } from "../platform/state/machine.ts";
import { whenApplied } from "../platform/state/propose.ts";
import {
  encodeSqlCommand,
  type SqlOperation,
  type SqlResult,
} from "./queue.ts";
import { redactSqlLiterals, whyNotReplicable } from "./statements.ts";

/** The operation kinds allowed for replicated SQL. */
const SQL_KINDS: readonly RaftOperationKind[] = RAFT_OPERATION_KINDS
  .filter((kind) => kind !== "config_change" && kind !== "snapshot");

/** Access to the replicated queue of operations. */
interface OperationSource {
  readonly machine: Pick<NodeMachine, "sql">;
  readonly raft: Pick<RaftServer, "onChange">;
}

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
 * Validates a submission and encodes it for the Raft log.
 *
 * @param submission The request.
 * @returns The command.
 * @throws {Problem} If the submission is invalid. Nothing was appended.
 */
export function encodeSubmission(
  { sql, kind, database, role }: SqlSubmission,
): Uint8Array {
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
  return encodeSqlCommand({ type: "submit", kind, sql, database, role, atMs });
}

/**
 * Decodes the state machine's result of a submission.
 *
 * @returns The operation's index.
 * @throws {Problem} When it was refused.
 */
export function submissionIndex(result: Uint8Array): number {
  const answer: SqlResult = JSON.parse(new TextDecoder().decode(result));
  if (answer.kind === "queued") return answer.index;
  const why = answer.kind === "refused"
    ? answer.why
    : "The SQL operation was not queued";
  throw new Problem("busy", why);
}

/** Finds an operation by index in the local state; null if it is unknown. */
export function findSqlOperation(
  { machine }: Pick<OperationSource, "machine">,
  index: number,
): SqlOperation | null {
  return machine.sql().operations.find((one) => one.index === index) ?? null;
}

/** Waits until an operation has finished or the timeout expires. */
export async function waitForSqlOperation(
  context: OperationSource,
  index: number,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<SqlOperation | null> {
  await whenApplied(
    context,
    () => (findSqlOperation(context, index)?.outcome ?? null) !== null,
    timeoutMs,
    signal,
  );
  return findSqlOperation(context, index);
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
