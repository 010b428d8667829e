import type { RaftOperationKind } from "../../raft/mod.ts";
import { openEpochOf } from "../ha/state.ts";
import { valuePart } from "../platform/state/machine.ts";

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

/** The next operation to run; null if there is none. */
export function nextSqlOperation(
  { operations }: SqlQueue,
): SqlOperation | null {
  return operations.find(({ outcome }) => outcome === null) ?? null;
}

export const SQL_QUEUE = valuePart<SqlQueue, SqlCommand, SqlResult>({
  id: 6,
  name: "sql",
  empty: EMPTY_SQL_QUEUE,
  apply: (queue, command, entry) =>
    command.type === "submit"
      ? submit(queue, command, entry)
      : finish(queue, command, openEpochOf(entry.machine)),
});

function submit(
  queue: SqlQueue,
  { kind, sql, database, role, atMs }: Extract<SqlCommand, { type: "submit" }>,
  { index, term }: { readonly index: number; readonly term: number },
): { readonly state: SqlQueue; readonly result: SqlResult } {
  const waiting = queue.operations.filter(({ outcome }) => outcome === null);
  const chars = charsOf(waiting) + sql.length;
  if (waiting.length >= MAX_SQL_WAITING || chars > MAX_SQL_WAITING_CHARS) {
    const why =
      `${waiting.length} operations wait for a primary already; try again when there are fewer`;
    return { state: queue, result: { kind: "refused", why } };
  }
  const operation: SqlOperation = {
    index,
    term,
    kind,
    sql,
    database,
    role,
    submittedAtMs: atMs,
    outcome: null,
  };
  return {
    state: { operations: [...queue.operations, operation] },
    result: { kind: "queued", index },
  };
}

/** Accepts an outcome only from the current primary, and only for the next operation. */
function finish(
  queue: SqlQueue,
  { index, outcome, sql }: Extract<SqlCommand, { type: "finish" }>,
  openEpoch: number,
): { readonly state: SqlQueue; readonly result: SqlResult } {
  const isNext = nextSqlOperation(queue)?.index === index;
  if (!isNext || outcome.epoch !== openEpoch) {
    const why = isNext
      ? `Epoch ${outcome.epoch} is over`
      : `It is not operation ${index}'s turn`;
    return { state: queue, result: { kind: "refused", why } };
  }
  const operations = queue.operations.map((one) =>
    one.index === index ? { ...one, sql, outcome } : one
  );
  return {
    state: { operations: withoutOldest(operations) },
    result: { kind: "done" },
  };
}

function charsOf(operations: readonly SqlOperation[]): number {
  return operations.reduce((sum, { sql }) => sum + sql.length, 0);
}

function withoutOldest(operations: readonly SqlOperation[]): SqlOperation[] {
  const over = operations.filter(({ outcome }) => outcome !== null);
  const waiting = operations.filter(({ outcome }) => outcome === null);
  while (
    over.length > MAX_SQL_RESULTS ||
    (over.length > 1 && charsOf(over) > MAX_SQL_RESULT_CHARS)
  ) over.shift();
  return [...over, ...waiting];
}
