import { RAFT_OPERATION_KINDS, type RaftOperationKind } from "../../raft/mod.ts";
import { openEpochOf } from "../ha/state.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { valuePart } from "../platform/state/machine.ts";
import type { SQL_OPERATION_RESPONSE } from "./schemas.ts";
import { redactSqlLiterals, whyNotReplicable } from "./statements.ts";

/** A queue without operations. */
export const EMPTY_SQL_QUEUE: SqlQueue = { operations: [] };

/** How many operations may wait. */
export const MAX_SQL_WAITING = 1000;
/** How many characters of SQL may wait. */
const MAX_SQL_WAITING_CHARS = 8 << 20;
/** How many results are kept; the oldest go first. */
export const MAX_SQL_RESULTS = 1000;
/** How many characters of finished operations' SQL are kept. */
const MAX_SQL_RESULT_CHARS = 2 << 20;

/** How long to wait for an operation: about twice its statement timeout. */
const RUN_WAIT_MS = 55_000;

/** Statements committed through Raft, for the primary to run. */
export interface SqlOperation {
  /** The Raft log index, by which clients look up the result. */
  readonly index: number;
  readonly term: number;
  readonly kind: RaftOperationKind;
  /** The statements. Their literal values are removed when the operation finishes. */
  readonly sql: string;
  readonly database: string;
  /** The role that the statements run as. */
  readonly role: string;
  readonly submittedAtMs: number;
  readonly outcome: SqlOutcome | null;
}

/** The outcome of an operation. */
export interface SqlOutcome {
  readonly state: "done" | "failed";
  /** The SQLSTATE of the error; empty on success. */
  readonly sqlState: string;
  readonly message: string;
  /** The epoch of the primary that ran the statements. */
  readonly epoch: number;
  readonly atMs: number;
}

/** A command that changes the queue. */
export type SqlCommand =
  | {
    readonly type: "submit";
    readonly kind: RaftOperationKind;
    readonly sql: string;
    readonly database: string;
    readonly role: string;
    readonly atMs: number;
  }
  | {
    readonly type: "finish";
    readonly index: number;
    readonly outcome: SqlOutcome;
    /** The statements to retain, without literal values. */
    readonly sql: string;
  };

/** The result of a command. */
export type SqlResult =
  | { readonly kind: "queued"; readonly index: number }
  | { readonly kind: "done" }
  | { readonly kind: "refused"; readonly why: string };

/** Operations in the order of the log. Part of the replicated state. */
export interface SqlQueue {
  readonly operations: readonly SqlOperation[];
}

/** The next operation to run; null if there is none. */
export function nextSqlOperation({ operations }: SqlQueue): SqlOperation | null {
  return operations.find(({ outcome }) => outcome === null) ?? null;
}

export const SQL_QUEUE = valuePart<SqlQueue, SqlCommand, SqlResult>({
  id: 6,
  name: "sql",
  empty: EMPTY_SQL_QUEUE,
  apply: (queue, command, entry) =>
    command.type === "submit" ? submit(queue, command, entry) : finish(queue, command, openEpochOf(entry.machine)),
});

type Applied = { readonly state: SqlQueue; readonly result: SqlResult };

function submit(
  queue: SqlQueue,
  { kind, sql, database, role, atMs }: Extract<SqlCommand, { type: "submit" }>,
  { index, term }: { readonly index: number; readonly term: number },
): Applied {
  const waiting = queue.operations.filter(({ outcome }) => outcome === null);
  const chars = charsOf(waiting) + sql.length;
  if (waiting.length >= MAX_SQL_WAITING || chars > MAX_SQL_WAITING_CHARS) {
    const why = `${waiting.length} operations wait for a primary already; try again when there are fewer`;
    return { state: queue, result: { kind: "refused", why } };
  }
  const operation: SqlOperation = { index, term, kind, sql, database, role, submittedAtMs: atMs, outcome: null };
  return { state: { operations: [...queue.operations, operation] }, result: { kind: "queued", index } };
}

/** Accepts an outcome only from the current primary, and only for the next operation. */
function finish(
  queue: SqlQueue,
  { index, outcome, sql }: Extract<SqlCommand, { type: "finish" }>,
  openEpoch: number,
): Applied {
  const isNext = nextSqlOperation(queue)?.index === index;
  if (!isNext || outcome.epoch !== openEpoch) {
    const why = isNext ? `Epoch ${outcome.epoch} is over` : `It is not operation ${index}'s turn`;
    return { state: queue, result: { kind: "refused", why } };
  }
  const operations = queue.operations.map((one) => one.index === index ? { ...one, sql, outcome } : one);
  return { state: { operations: withoutOldest(operations) }, result: { kind: "done" } };
}

function charsOf(operations: readonly SqlOperation[]): number {
  return operations.reduce((sum, { sql }) => sum + sql.length, 0);
}

function withoutOldest(operations: readonly SqlOperation[]): SqlOperation[] {
  const over = operations.filter(({ outcome }) => outcome !== null);
  const waiting = operations.filter(({ outcome }) => outcome === null);
  while (over.length > MAX_SQL_RESULTS || (over.length > 1 && charsOf(over) > MAX_SQL_RESULT_CHARS)) over.shift();
  return [...over, ...waiting];
}

/** The operation kinds allowed for replicated SQL. */
const SQL_KINDS: readonly RaftOperationKind[] = RAFT_OPERATION_KINDS.filter((kind) =>
  kind !== "config_change" && kind !== "snapshot"
);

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
 * @throws {Problem} If the submission is invalid. Nothing was appended.
 */
export function submissionOf({ sql, kind, database, role }: SqlSubmission): SqlCommand {
  if (!isKind(kind)) throw new Problem("bad_request", `invalid kind "${kind}": it is one of ${SQL_KINDS.join(", ")}`);
  if (database === "" || role === "") throw new Problem("bad_request", "Name the database and the role");
  const why = whyNotReplicable(sql);
  if (why !== null) throw new Problem("bad_request", why);
  const atMs = Date.now();
  return { type: "submit", kind, sql, database, role, atMs };
}

/**
 * Returns the index of a submission that was queued.
 *
 * @throws {Problem} When it was refused.
 */
export function submissionIndex(answer: SqlResult): number {
  if (answer.kind === "queued") return answer.index;
  const why = answer.kind === "refused" ? answer.why : "The SQL operation was not queued";
  throw new Problem("busy", why);
}

/** Finds an operation by index in the local state; null if it is unknown. */
export function findSqlOperation(node: LocalNode, index: number): SqlOperation | null {
  return node.state(SQL_QUEUE).operations.find((one) => one.index === index) ?? null;
}

/** Waits until an operation has finished or the timeout expires. */
export async function waitForSqlOperation(
  node: LocalNode,
  index: number,
  signal = new AbortController().signal,
): Promise<SqlOperation | null> {
  await node.waitFor(() => (findSqlOperation(node, index)?.outcome ?? null) !== null, RUN_WAIT_MS, signal);
  return findSqlOperation(node, index);
}

/** Formats an operation for HTTP and SQL. Literals are redacted, because they may be passwords. */
export function operationToJson(operation: SqlOperation): JsonOf<typeof SQL_OPERATION_RESPONSE> {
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
