/**
 * Runs one query from pgraft's SQL functions, and encodes its result as a row of JSON. Calls that change state
 * are recorded in the audit log, whether they succeed or fail.
 *
 * @module
 */
import { isUtf8 } from "node:buffer";
import { messageOf } from "../../base/mod.ts";
import {
  bytesOfRawText,
  commandComplete,
  dataRow,
  type ErrorFields,
  parameterStatus,
  type RawText,
  rowDescription,
} from "../../pg/protocol/mod.ts";
import type { AuditLog } from "../platform/http/audit.ts";
import { type CallDeadline, createCallDeadline, problemOfCall } from "../platform/http/call_deadline.ts";
import { problemOf } from "../platform/http/error_responses.ts";
import { logger } from "../platform/observe/logger.ts";
import type { BridgeCall } from "./functions/call.ts";
import type { BridgeContext } from "./functions/context.ts";
import { SqlProblem, toSqlError } from "./functions/errors.ts";
import { executeCall, isMutatingCall, mutatingFunctionsOf } from "./functions/execute.ts";
import { type BridgeStatement, parseStatement } from "./statement.ts";

const LOG = logger("bridge");

/** The services that all connections share. */
export interface SessionOptions {
  readonly context: BridgeContext;
  readonly audit: AuditLog;
  /** Whether each call is logged. */
  readonly traces: () => boolean;
}

interface QueryContext extends SessionOptions {
  /** Aborted when the client has disconnected. */
  readonly signal: AbortSignal;
}

type Outcome =
  | {
    readonly kind: "done";
    readonly messages: RawText;
    /** The session's new encoding; null if unchanged. */
    readonly encoding: string | null;
  }
  | { readonly kind: "failed"; readonly fields: ErrorFields };

/** Runs one query. Every failure becomes an SQL error, so that the session can continue. */
export async function runQuery(query: QueryContext, body: RawText): Promise<Outcome> {
  const { activity, clock } = query.context.node;
  const startedAtMs = clock.nowMs();
  const { signal } = query;
  // There is no time limit here, but a disconnect aborts the call.
  const deadline = createCallDeadline({ nowMs: () => clock.nowMs(), endMs: Infinity, signal, id: null });
  let call: BridgeCall | null = null;
  try {
    const statement = parseStatement(textOfQuery(body));
    if (statement.kind === "call") call = statement;
    const outcome = await runStatement(query, statement, deadline);
    activity.countRequest({ succeeded: true });
    if (call) auditCall(query, call, "done", startedAtMs);
    return outcome;
  } catch (error) {
    activity.countRequest({ succeeded: false });
    const isMutating = call !== null && isMutatingCall(call);
    const problem = problemOfCall(problemOf(error, isMutating), deadline);
    const fields = toSqlError(problem, isMutating);
    if (call) auditCall(query, call, fields.sqlState, startedAtMs);
    if (problem.code === "internal") {
      LOG.error("sql_call_failed", "SQL function call failed", { reason: messageOf(error) });
    }
    return { kind: "failed", fields };
  }
}

async function runStatement(
  { context, traces }: QueryContext,
  statement: BridgeStatement,
  deadline: CallDeadline,
): Promise<Outcome> {
  switch (statement.kind) {
    case "set_encoding": {
      const encoding = statement.encoding.toUpperCase();
      const messages = parameterStatus("client_encoding", encoding) + commandComplete("SET");
      return { kind: "done", messages, encoding };
    }
    case "call": {
      const startedAtMs = context.node.clock.nowMs();
      const json = await executeCall(context, statement, deadline);
      if (traces()) {
        const ms = Number((context.node.clock.nowMs() - startedAtMs).toFixed(3));
        LOG.info("sql_call_completed", "SQL function call completed", {
          operation: statement.operation,
          duration_ms: ms,
        });
      }
      const messages = rowDescription(["answer"]) + dataRow([json]) + commandComplete("SELECT 1");
      return { kind: "done", messages, encoding: null };
    }
  }
}

function textOfQuery(body: RawText): string {
  const bytes = bytesOfRawText(body.replace(/\0$/, ""));
  if (!isUtf8(bytes)) throw new SqlProblem("22021", "The statement is not valid UTF-8");
  return new TextDecoder().decode(bytes);
}

/** Records a call that changes something. `outcome` is "done" or an SQLSTATE. */
function auditCall(
  { audit, context }: QueryContext,
  call: BridgeCall,
  outcome: string,
  startedAtMs: number,
): void {
  const { operation } = call;
  const values = call.arguments;
  const functions = mutatingFunctionsOf(call);
  const kind = functions[0]?.audit ?? "none";
  if (kind === "none") return;

  // A call carries only values. Their names come from the overload with that many arguments.
  const parameters = functions.find((overload) => overload.arguments.length === values.length)?.arguments;
  const request = Object.fromEntries(
    values.map((value, index) => [parameters?.[index]?.name ?? `argument ${index + 1}`, value]),
  );
  const tookMs = context.node.clock.nowMs() - startedAtMs;
  audit.record({ kind, caller: "sql function", call: operation, request, from: "unix socket", outcome, tookMs });
}
