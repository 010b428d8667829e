import {
  proposePart,
  readWithConsistency,
  requireJoined,
  requireMember,
} from "../../api/mod.ts";
import {
  encodeSubmission,
  findSqlOperation,
  operationToJson,
  redactSqlLiterals,
  submissionIndex,
  targetTableOf,
  waitForSqlOperation,
} from "../../postgres/mod.ts";
import { type CallDeadline, proposeLimitsFor } from "../../request/mod.ts";
import { requireNumberArgument, requireTextArgument } from "../arguments.ts";
import type { BridgeContext, BridgeOperation } from "../context.ts";
import { isoTime } from "../iso_time.ts";
import { SqlProblem } from "../sql_errors.ts";
import type { BridgeArgument } from "../statement.ts";

/** How long to wait for an operation: about twice its statement timeout. */
const RUN_WAIT_MS = 55_000;

async function submit(
  { node }: BridgeContext,
  args: readonly BridgeArgument[],
  end: CallDeadline,
): Promise<number> {
  requireMember(node);
  const data = encodeSubmission({
    sql: requireTextArgument(args, 0, "sql"),
    kind: requireTextArgument(args, 1, "kind"),
    database: requireTextArgument(args, 2, "database"),
    role: requireTextArgument(args, 3, "role"),
  });
  const operation = { part: "sql", once: null, data } as const;
  return submissionIndex(
    await proposePart(node, operation, proposeLimitsFor(end)),
  );
}

function indexOf(args: readonly BridgeArgument[]): number {
  return requireNumberArgument(args, 0, "operation", { min: 1 });
}

function unknown(index: number): SqlProblem {
  return new SqlProblem(
    "P0002",
    `There is no operation ${index}, or it is no longer retained`,
  );
}

function mapping({ node }: BridgeContext): unknown {
  requireJoined(node);
  return node.machine.sql().operations.flatMap((operation) => {
    const { index, kind, sql, database, role, outcome } = operation;
    if (outcome?.state !== "done") return [];
    return [{
      raft_index: index,
      operation_type: kind,
      target_table: targetTableOf(sql),
      operation_data: {
        sql: redactSqlLiterals(sql),
        database,
        role,
        epoch: outcome.epoch,
      },
      applied_at: isoTime(outcome.atMs),
    }];
  });
}

/** The operations for replicated SQL. */
export const EXECUTE_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_execute: submit,
  log_index_mapping: mapping,
  pgraft_execute_wait: async ({ node }, args) => {
    const index = indexOf(args);
    const never = new AbortController().signal;
    const operation = await waitForSqlOperation(
      node,
      index,
      RUN_WAIT_MS,
      never,
    );
    if (!operation) throw unknown(index);
    return [operationToJson(operation)];
  },
  pgraft_execute_result: async ({ node }, args) => {
    const index = indexOf(args);
    const operation = await readWithConsistency(
      node,
      false,
      () => findSqlOperation(node, index),
    );
    if (!operation) throw unknown(index);
    return [operationToJson(operation)];
  },
};
