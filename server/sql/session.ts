import { createHash } from "node:crypto";
import { messageOf } from "../../base/mod.ts";
import {
  bytesOfRawText,
  commandComplete,
  dataRow,
  type ErrorFields,
  errorResponse,
  parameterStatus,
  type RawMessage,
  type RawText,
  READY_FOR_QUERY,
  rowDescription,
} from "../../pg/protocol/mod.ts";
import { type CallDeadline, createCallDeadline, problemOfCall } from "../platform/http/call_deadline.ts";
import { problemOf } from "../platform/http/request_handler.ts";
import type { AuditLog } from "../platform/http/audit.ts";
import { logger } from "../platform/observe/logger.ts";
import { type ClientConnection, ClientProtocolError } from "./client_connection.ts";
import type { BridgeContext } from "./functions/context.ts";
import { executeCall, isMutatingCall, mutatingFunctionsOf } from "./functions/execute.ts";
import { acceptLogin } from "./startup.ts";
import { type BridgeCall, type BridgeStatement, parseStatement, SqlProblem, toSqlError } from "./statement.ts";

/** How long a session may be idle. */
const IDLE_TIMEOUT_MS = 600_000;
/** How long a client may take to read an answer. */
const WRITE_TIMEOUT_MS = 10_000;
/** The maximum expansion of a value in a call: JSON escapes, then hexadecimal. */
const CALL_RATIO = 12;
const CALL_OVERHEAD_BYTES = 65_536;

const LOG = logger("bridge");

export interface SessionOptions {
  readonly context: BridgeContext;
  readonly audit: AuditLog;
  /** Whether each call is logged. */
  readonly traces: () => boolean;
}

/** Serves one client until it disconnects or violates the protocol. */
export async function serveSession(connection: ClientConnection, options: SessionOptions): Promise<void> {
  const { node } = options.context;
  const login = await acceptLogin(connection, node.version);
  if (!login) return;
  const maxBytes = CALL_OVERHEAD_BYTES + CALL_RATIO * node.config.raft.maxEntrySizeBytes;
  const gone = new AbortController();
  // Reading one message ahead detects a disconnect while a call is running.
  const readAhead = (): Promise<RawMessage | null> => {
    const message = connection.next(maxBytes, IDLE_TIMEOUT_MS);
    message.then((said) => said && said.type !== "X" || gone.abort(), () => gone.abort());
    return message;
  };
  let ahead = readAhead();
  // The extension's calls and results are ASCII, which all of its encodings include.
  let isUtf8 = true;
  let hasCalled = false;
  while (true) {
    const message = await ahead;
    if (message === null || message.type === "X") return;
    if (message.type !== "Q") throw new ClientProtocolError("The bridge speaks the simple query protocol only");
    if (login.callDigest !== null && !/^set\s/i.test(message.body)) {
      const digest = createHash("sha256").update(message.body.slice(0, -1)).digest("hex");
      if (hasCalled || digest !== login.callDigest) throw new ClientProtocolError("The login was for another call");
      hasCalled = true;
    }
    ahead = readAhead();
    const outcome = await runQuery({ ...options, signal: gone.signal }, message.body);
    if (outcome.kind === "done" && outcome.encoding !== null) isUtf8 = outcome.encoding === "UTF8";
    const answer = outcome.kind === "done"
      ? outcome.messages
      : errorResponse(isUtf8 ? outcome.fields : inAscii(outcome.fields));
    await connection.write(answer + READY_FOR_QUERY, WRITE_TIMEOUT_MS);
  }
}

interface QueryContext extends SessionOptions {
  /** Aborted when the client has gone. */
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

async function runQuery(query: QueryContext, body: RawText): Promise<Outcome> {
  const { activity, clock } = query.context.node;
  const startedAtMs = clock.nowMs();
  const { signal } = query;
  const deadline = createCallDeadline({ nowMs: () => clock.nowMs(), endMs: Infinity, signal, id: null });
  let call: BridgeCall | null = null;
  try {
    const statement = parseStatement(textOfQuery(body));
    if (statement.kind === "call") call = statement;
    const outcome = await outcomeOf(query, statement, deadline);
    activity.ended(true);
    if (call) auditCall(query, call, "done", startedAtMs);
    return outcome;
  } catch (error) {
    activity.ended(false);
    const changes = call !== null && isMutatingCall(call);
    const problem = problemOfCall(problemOf(error, changes), deadline);
    const fields = toSqlError(problem, changes);
    if (call) auditCall(query, call, fields.sqlState, startedAtMs);
    if (fields.sqlState === "XX000") LOG.error("A call failed", { reason: messageOf(error) });
    return { kind: "failed", fields };
  }
}

/** Records a call that changes something. */
function auditCall(
  { audit, context: { node } }: QueryContext,
  call: BridgeCall,
  outcome: string,
  startedAtMs: number,
): void {
  const { operation, arguments: values } = call;
  const functions = mutatingFunctionsOf(call);
  const kind = functions[0]?.audit ?? "none";
  if (kind === "none") return;
  const fields = functions.find((one) => one.arguments.length === values.length)?.arguments;
  const request = Object.fromEntries(values.map((value, at) => [fields?.[at]?.name ?? `argument ${at + 1}`, value]));
  const tookMs = node.clock.nowMs() - startedAtMs;
  audit.record({ kind, caller: "sql function", call: operation, request, from: "unix socket", outcome, tookMs });
}

function textOfQuery(body: RawText): string {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytesOfRawText(body.replace(/\0$/, "")));
  } catch {
    throw new SqlProblem("22021", "The statement is not UTF-8");
  }
}

async function outcomeOf(
  { context, traces }: QueryContext,
  statement: BridgeStatement,
  deadline: CallDeadline,
): Promise<Outcome> {
  const kind = "done";
  switch (statement.kind) {
    case "set_encoding": {
      const encoding = statement.encoding.toUpperCase();
      const messages = parameterStatus("client_encoding", encoding) + commandComplete("SET");
      return { kind, messages, encoding };
    }
    case "call": {
      const startedAtMs = context.node.clock.nowMs();
      const json = await executeCall(context, statement, deadline);
      if (traces()) {
        const ms = Number((context.node.clock.nowMs() - startedAtMs).toFixed(3));
        LOG.info("Answered a call", { operation: statement.operation, ms });
      }
      const messages = rowDescription(["answer"]) + dataRow([json]) + commandComplete("SELECT 1");
      return { kind, messages, encoding: null };
    }
  }
}

function inAscii(fields: ErrorFields): ErrorFields {
  const plain = (text: string): string => text.replaceAll(/[\u0080-\uffff]/g, "?");
  return {
    ...fields,
    message: plain(fields.message),
    ...(fields.hint === undefined ? {} : { hint: plain(fields.hint) }),
    ...(fields.detail === undefined ? {} : { detail: plain(fields.detail) }),
  };
}
