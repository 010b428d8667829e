import { messageOf, systemClock, withTimeout } from "../../base/mod.ts";
import {
  commandComplete,
  concatMessages,
  dataRow,
  emptyQuery,
  type ErrorFields,
  errorResponse,
  parameterStatus,
  readyForQuery,
  rowDescription,
} from "../../pg/protocol/mod.ts";
import { SQL_FUNCTIONS } from "../../pg/sql/mod.ts";
import {
  type AuditCaller,
  type CallDeadline,
  createCallDeadline,
  problemOfCall,
} from "../platform/http/problem.ts";
import { problemOf } from "../platform/http/request_handler.ts";
import type { AuditKind, AuditLog } from "../platform/observe/audit.ts";
import { logger } from "../platform/observe/logger.ts";
import { authenticate, type AuthMethod, sendReady } from "./authentication.ts";
import {
  type ClientConnection,
  type ClientMessage,
  ClientProtocolError,
} from "./client_connection.ts";
import type { BridgeContext } from "./context.ts";
import {
  executeStatement,
  isMutatingStatement,
  type Principal,
} from "./execute_statement.ts";
import {
  type BridgeArgument,
  type BridgeStatement,
  parseStatement,
  SqlProblem,
  toSqlError,
} from "./statement.ts";

/** How long a session may be idle. */
const IDLE_TIMEOUT_MS = 600_000;
/** How long a client may take to read an answer. */
const WRITE_TIMEOUT_MS = 10_000;
/** The maximum expansion of a value in a call: JSON escapes, then hexadecimal. */
const CALL_RATIO = 12;
const CALL_OVERHEAD_BYTES = 65_536;
/**
 * How long the startup response is delayed for the result of the startup call. A client that waits there wakes at
 * once.
 */
const STARTUP_CALL_WAIT_MS = 50;
/** The longest result that is sent with the startup response: PostgreSQL's limit for a notification. */
const MAX_STARTUP_RESULT_CHARS = 8000;

const LOG = logger("bridge");
/** The arguments that the SQL body of pgraft_execute passes to the agent. */
const EXECUTE_ARGUMENTS = ["sql", "kind", "database", "role"] as const;

/** Options of {@linkcode serveSession}. */
export interface SessionOptions {
  readonly context: BridgeContext;
  readonly guard: AuthMethod;
  readonly audit: AuditLog;
  /** The client's address. */
  readonly from: string;
  /** Whether each call is logged. */
  readonly traces: () => boolean;
}

/** Serves one client until it disconnects or violates the protocol. */
export async function serveSession(
  connection: ClientConnection,
  { context, guard, traces, audit, from }: SessionOptions,
): Promise<void> {
  const client = await authenticate(connection, guard);
  if (client === null) return;
  const { node } = context;
  const { principal, call } = client;
  const maxBytes = CALL_OVERHEAD_BYTES +
    CALL_RATIO * node.config.raft.maxEntrySizeBytes;
  const reader = createMessageReader(connection, maxBytes);
  const { signal } = reader;
  const query = { context, principal, traces: traces(), audit, from, signal };
  const startupCall = call === null
    ? null
    : runQuery(query, new TextEncoder().encode(`CALL ${call}`), null);
  const answer = startupCall && await earlyResult(startupCall);
  await sendReady(connection, node.version, answer);
  // The extension's calls and results are ASCII, which all of its encodings include.
  let isUtf8 = true;
  while (true) {
    const message = await reader.next();
    if (message === null || message.type === "X") return;
    if (message.type !== "Q") {
      const text = "The bridge speaks the simple query protocol only";
      throw new ClientProtocolError(text);
    }
    const query = { context, principal, traces: traces(), audit, from, signal };
    const outcome = await runQuery(query, message.body, startupCall);
    if (outcome.kind === "done" && outcome.encoding !== null) {
      isUtf8 = outcome.encoding === "UTF8";
    }
    await connection.write(bytesOf(outcome, isUtf8), WRITE_TIMEOUT_MS);
  }
}

/** Reads a client's messages and detects its disconnect. */
interface MessageReader {
  next(): Promise<ClientMessage | null>;
  /** Aborted when the client disconnects. */
  readonly signal: AbortSignal;
}

/** Reads one message ahead, to detect a disconnect while a call is running. */
function createMessageReader(
  connection: ClientConnection,
  maxBytes: number,
): MessageReader {
  const gone = new AbortController();
  const listen = (): Promise<ClientMessage | null> => {
    const message = connection.next({ maxBytes, timeoutMs: IDLE_TIMEOUT_MS });
    message.then(
      (said) => said?.type === "X" || said === null ? gone.abort() : undefined,
      () => gone.abort(),
    );
    return message;
  };
  let ahead = listen();
  return {
    signal: gone.signal,
    async next(): Promise<ClientMessage | null> {
      const message = await ahead;
      if (!gone.signal.aborted) ahead = listen();
      return message;
    },
  };
}

interface QueryContext {
  readonly context: BridgeContext;
  readonly principal: Principal;
  readonly traces: boolean;
  readonly audit: AuditLog;
  readonly from: string;
  /** Aborted when the client has gone. */
  readonly signal: AbortSignal;
}

/** The outcome of a statement. */
type Outcome =
  | {
    readonly kind: "done";
    readonly messages: readonly Uint8Array[];
    /** The JSON result of an extension call; null for other statements. */
    readonly json: string | null;
    /** The session's new encoding; null if unchanged. */
    readonly encoding: string | null;
  }
  | { readonly kind: "failed"; readonly fields: ErrorFields };

/** Returns the result of the startup call if it is ready in time and short enough, else null. */
async function earlyResult(outcome: Promise<Outcome>): Promise<string | null> {
  const limits = { clock: systemClock(), timeoutMs: STARTUP_CALL_WAIT_MS };
  const first = (await withTimeout(outcome, limits))?.value;
  if (first?.kind !== "done" || first.json === null) return null;
  return first.json.length > MAX_STARTUP_RESULT_CHARS ? null : first.json;
}

function bytesOf(outcome: Outcome, isUtf8: boolean): Uint8Array {
  if (outcome.kind === "done") {
    return concatMessages([...outcome.messages, readyForQuery()]);
  }
  const fields = isUtf8 ? outcome.fields : inAscii(outcome.fields);
  return concatMessages([errorResponse(fields), readyForQuery()]);
}

async function runQuery(
  query: QueryContext,
  body: Uint8Array,
  startupCall: Promise<Outcome> | null,
): Promise<Outcome> {
  const { activity, clock } = query.context.node;
  const startedAtMs = clock.nowMs();
  const { signal } = query;
  const end = createCallDeadline({
    nowMs: () => clock.nowMs(),
    endMs: Infinity,
    signal,
    id: null,
  });
  let statement: BridgeStatement | null = null;
  try {
    statement = parseStatement(textOfQuery(body));
    if (statement.kind === "answer" && startupCall) return await startupCall;
    const outcome = await outcomeOf(query, statement, end);
    activity.ended(true);
    auditStatement(query, statement, "done", startedAtMs);
    return outcome;
  } catch (error) {
    activity.ended(false);
    const changes = statement !== null && isMutatingStatement(statement);
    const problem = problemOfCall(problemOf(error, changes), end);
    const fields = toSqlError(problem, changes);
    if (statement) {
      auditStatement(query, statement, fields.sqlState, startedAtMs);
    }
    if (fields.sqlState === "XX000") {
      LOG.error("A call failed", { reason: messageOf(error) });
    }
    return { kind: "failed", fields };
  }
}

function auditStatement(
  { audit, principal, from, context: { node } }: QueryContext,
  statement: BridgeStatement,
  outcome: string,
  startedAtMs: number,
): void {
  const audited = auditRecordOf(statement, principal);
  if (!audited) return;
  const tookMs = node.clock.nowMs() - startedAtMs;
  audit.record({ ...audited, from, outcome, tookMs });
}

function textOfQuery(body: Uint8Array): string {
  const end = body.at(-1) === 0 ? body.length - 1 : body.length;
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(
      body.subarray(0, end),
    );
  } catch {
    throw new SqlProblem("22021", "The statement is not UTF-8");
  }
}

async function outcomeOf(
  { context, principal, traces }: QueryContext,
  statement: BridgeStatement,
  end: CallDeadline,
): Promise<Outcome> {
  const kind = "done";
  switch (statement.kind) {
    case "empty":
      return { kind, messages: [emptyQuery()], json: null, encoding: null };
    case "answer":
      throw new SqlProblem("55000", "The startup message contained no call");
    case "set_encoding": {
      const encoding = statement.encoding.toUpperCase();
      if (principal !== "extension" && encoding !== "UTF8") {
        throw new SqlProblem("22023", "The bridge speaks UTF8 only");
      }
      const messages = [
        parameterStatus("client_encoding", encoding),
        commandComplete("SET"),
      ];
      return { kind, messages, json: null, encoding };
    }
    default: {
      const startedAtMs = context.node.clock.nowMs();
      const caller = { principal, end };
      const { columns, rows } = await executeStatement(
        context,
        statement,
        caller,
      );
      if (traces) {
        const name = statement.kind === "call"
          ? statement.operation
          : statement.name;
        const ms = Number(
          (context.node.clock.nowMs() - startedAtMs).toFixed(3),
        );
        LOG.info("Answered a call", { operation: name, ms });
      }
      const messages = [
        rowDescription(columns),
        ...rows.map(dataRow),
        commandComplete(`SELECT ${rows.length}`),
      ];
      const json = statement.kind === "call" ? rows[0]?.[0] ?? null : null;
      return { kind, messages, json, encoding: null };
    }
  }
}

function inAscii(fields: ErrorFields): ErrorFields {
  const plain = (text: string): string =>
    text.replaceAll(/[\u0080-\uffff]/g, "?");
  return {
    ...fields,
    message: plain(fields.message),
    ...(fields.hint === undefined ? {} : { hint: plain(fields.hint) }),
    ...(fields.detail === undefined ? {} : { detail: plain(fields.detail) }),
  };
}

/** The audit record of a call. */
interface AuditedStatement {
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

/**
 * Builds the audit record of a statement; null if the statement changes nothing.
 *
 * @param statement The parsed statement.
 * @param principal The authenticated client.
 */
function auditRecordOf(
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
