/**
 * Serves one connection of the bridge: reads simple queries, runs their calls, audits those that change something, and
 * responds with one row of JSON or an error.
 *
 * @module
 */
import { isUtf8 } from "node:buffer";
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
import type { AuditLog } from "../platform/http/audit.ts";
import { type CallDeadline, createCallDeadline, problemOfCall } from "../platform/http/call_deadline.ts";
import { problemOf } from "../platform/http/request_handler.ts";
import { logger } from "../platform/observe/logger.ts";
import { type ClientConnection, ClientProtocolError } from "./client_connection.ts";
import type { BridgeCall } from "./functions/call.ts";
import type { BridgeContext } from "./functions/context.ts";
import { SqlProblem, toSqlError } from "./functions/errors.ts";
import { executeCall, isMutatingCall, mutatingFunctionsOf } from "./functions/execute.ts";
import { acceptLogin } from "./startup.ts";
import { type BridgeStatement, parseStatement } from "./statement.ts";

/** How long a session may be idle. */
const IDLE_TIMEOUT_MS = 600_000;
/** How long a client may take to read an answer. */
const WRITE_TIMEOUT_MS = 10_000;
/** The maximum expansion of a value in a call: JSON escapes, then hexadecimal. */
const CALL_RATIO = 12;
const CALL_OVERHEAD_BYTES = 65_536;

// The types of the two messages that a client may send.
const QUERY = "Q";
const TERMINATE = "X";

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

  const disconnected = new AbortController();
  // Reading one message ahead detects a disconnect while a call is running.
  const readAhead = (): Promise<RawMessage | null> => {
    const message = connection.next(maxBytes, IDLE_TIMEOUT_MS);
    message.then((next) => {
      if (next === null || next.type === TERMINATE) disconnected.abort();
    }, () => disconnected.abort());
    return message;
  };

  let nextMessage = readAhead();
  // The extension's calls and results are ASCII, which all of its encodings include.
  let usesUtf8 = true;
  let hasCalled = false;
  while (true) {
    const message = await nextMessage;
    if (message === null || message.type === TERMINATE) return;
    if (message.type !== QUERY) throw new ClientProtocolError("The bridge speaks the simple query protocol only");

    // A connection of the extension is valid only for the one call that its login has announced.
    if (login.callDigest !== null && !/^set\s/i.test(message.body)) {
      const digest = createHash("sha256").update(message.body.slice(0, -1)).digest("hex");
      if (hasCalled || digest !== login.callDigest) throw new ClientProtocolError("The login was for another call");
      hasCalled = true;
    }

    nextMessage = readAhead();
    const outcome = await runQuery({ ...options, signal: disconnected.signal }, message.body);
    if (outcome.kind === "done" && outcome.encoding !== null) usesUtf8 = outcome.encoding === "UTF8";
    const response = outcome.kind === "done"
      ? outcome.messages
      : errorResponse(usesUtf8 ? outcome.fields : inAscii(outcome.fields));
    await connection.write(response + READY_FOR_QUERY, WRITE_TIMEOUT_MS);
  }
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
async function runQuery(query: QueryContext, body: RawText): Promise<Outcome> {
  const { activity, clock } = query.context.node;
  const startedAtMs = clock.nowMs();
  const { signal } = query;
  const deadline = createCallDeadline({ nowMs: () => clock.nowMs(), endMs: Infinity, signal, id: null });
  let call: BridgeCall | null = null;
  try {
    const statement = parseStatement(textOfQuery(body));
    if (statement.kind === "call") call = statement;
    const outcome = await runStatement(query, statement, deadline);
    activity.ended(true);
    if (call) auditCall(query, call, "done", startedAtMs);
    return outcome;
  } catch (error) {
    activity.ended(false);
    const isMutating = call !== null && isMutatingCall(call);
    const problem = problemOfCall(problemOf(error, isMutating), deadline);
    const fields = toSqlError(problem, isMutating);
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
  const fields = functions.find((overload) => overload.arguments.length === values.length)?.arguments;
  const request = Object.fromEntries(
    values.map((value, index) => [fields?.[index]?.name ?? `argument ${index + 1}`, value]),
  );
  const tookMs = node.clock.nowMs() - startedAtMs;
  audit.record({ kind, caller: "sql function", call: operation, request, from: "unix socket", outcome, tookMs });
}

function textOfQuery(body: RawText): string {
  const bytes = bytesOfRawText(body.replace(/\0$/, ""));
  if (!isUtf8(bytes)) throw new SqlProblem("22021", "The statement is not UTF-8");
  return new TextDecoder().decode(bytes);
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
        LOG.info("Answered a call", { operation: statement.operation, ms });
      }
      const messages = rowDescription(["answer"]) + dataRow([json]) + commandComplete("SELECT 1");
      return { kind: "done", messages, encoding: null };
    }
  }
}

/** Replaces the non-ASCII characters of an error, for a client whose encoding is not UTF-8. */
function inAscii(fields: ErrorFields): ErrorFields {
  const ascii = { ...fields };
  for (const name of ["message", "hint", "detail"] as const) {
    const text = fields[name];
    if (text !== undefined) ascii[name] = text.replaceAll(/[\u0080-\uffff]/g, "?");
  }
  return ascii;
}
