import { messageOf } from "../../base/mod.ts";
import { problemOf } from "../http/mod.ts";
import { type Audit, logger } from "../observe/mod.ts";
import { type CallEnd, createCallEnd, problemOfCall } from "../request/mod.ts";
import { auditedOf } from "./audit_record.ts";
import { type Guard, letIn, welcome } from "./authentication.ts";
import {
  type ClientMessage,
  type Line,
  LineError,
} from "./client_connection.ts";
import type { BridgeContext } from "./context.ts";
import { answer, type Asker, changesSomething } from "./execute_statement.ts";
import {
  commandComplete,
  dataRow,
  emptyQuery,
  type ErrorFields,
  errorResponse,
  joined,
  parameterStatus,
  readyForQuery,
  rowDescription,
} from "./messages.ts";
import { failureOf, SqlProblem } from "./sql_errors.ts";
import { parseStatement, type Statement } from "./statement.ts";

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
const DOOR_WAIT_MS = 50;
/** The longest result that is sent with the startup response: PostgreSQL's limit for a notification. */
const MAX_DOOR_ANSWER_CHARS = 8000;

const LOG = logger("bridge");

/** Options of {@linkcode serveSession}. */
export interface SessionOptions {
  readonly context: BridgeContext;
  readonly guard: Guard;
  readonly audit: Audit;
  /** The client's address. */
  readonly from: string;
  /** Whether each call is logged. */
  readonly traces: () => boolean;
}

/** Serves one client until it disconnects or violates the protocol. */
export async function serveSession(
  line: Line,
  { context, guard, traces, audit, from }: SessionOptions,
): Promise<void> {
  const entered = await letIn(line, guard);
  if (entered === null) return;
  const { node } = context;
  const { asker, call } = entered;
  const maxBytes = CALL_OVERHEAD_BYTES + CALL_RATIO * node.maxEntryBytes;
  const ear = listenOn(line, maxBytes);
  const { signal } = ear;
  const asking = { context, asker, traces: traces(), audit, from, signal };
  const brought = call === null
    ? null
    : carryOut(asking, new TextEncoder().encode(`CALL ${call}`), null);
  const answer = brought && await soon(brought);
  await welcome(line, node.version, answer);
  // The extension's calls and results are ASCII, which all of its encodings include.
  let isUtf8 = true;
  while (true) {
    const message = await ear.next();
    if (message === null || message.type === "X") return;
    if (message.type !== "Q") {
      const text = "The bridge speaks the simple query protocol only";
      throw new LineError(text);
    }
    const asking = { context, asker, traces: traces(), audit, from, signal };
    const outcome = await carryOut(asking, message.body, brought);
    if (outcome.kind === "done" && outcome.encoding !== null) {
      isUtf8 = outcome.encoding === "UTF8";
    }
    await line.write(bytesOf(outcome, isUtf8), WRITE_TIMEOUT_MS);
  }
}

/** Reads a client's messages and detects its disconnect. */
interface Ear {
  next(): Promise<ClientMessage | null>;
  /** Aborted when the client disconnects. */
  readonly signal: AbortSignal;
}

/** Reads one message ahead, to detect a disconnect while a call is running. */
function listenOn(line: Line, maxBytes: number): Ear {
  const gone = new AbortController();
  const listen = (): Promise<ClientMessage | null> => {
    const message = line.next({ maxBytes, timeoutMs: IDLE_TIMEOUT_MS });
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

interface Asking {
  readonly context: BridgeContext;
  readonly asker: Asker;
  readonly traces: boolean;
  readonly audit: Audit;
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
async function soon(outcome: Promise<Outcome>): Promise<string | null> {
  const { promise, resolve } = Promise.withResolvers<null>();
  const timer = setTimeout(() => resolve(null), DOOR_WAIT_MS);
  const first = await Promise.race([outcome, promise]);
  clearTimeout(timer);
  if (first?.kind !== "done" || first.json === null) return null;
  return first.json.length > MAX_DOOR_ANSWER_CHARS ? null : first.json;
}

function bytesOf(outcome: Outcome, isUtf8: boolean): Uint8Array {
  if (outcome.kind === "done") {
    return joined([...outcome.messages, readyForQuery()]);
  }
  const fields = isUtf8 ? outcome.fields : inAscii(outcome.fields);
  return joined([errorResponse(fields), readyForQuery()]);
}

async function carryOut(
  asking: Asking,
  body: Uint8Array,
  brought: Promise<Outcome> | null,
): Promise<Outcome> {
  const { activity } = asking.context;
  const startedAtMs = asking.context.node.nowMs();
  const { signal } = asking;
  const { nowMs } = asking.context.node;
  const end = createCallEnd({ nowMs, endMs: Infinity, signal, id: null });
  let statement: Statement | null = null;
  try {
    statement = parseStatement(textOfQuery(body));
    if (statement.kind === "answer" && brought) return await brought;
    const outcome = await outcomeOf(asking, statement, end);
    activity.ended(true);
    writeDown(asking, statement, "done", startedAtMs);
    return outcome;
  } catch (error) {
    activity.ended(false);
    const changes = statement !== null && changesSomething(statement);
    const problem = problemOfCall(problemOf(error, changes), end);
    const fields = failureOf(problem, changes);
    if (statement) writeDown(asking, statement, fields.sqlState, startedAtMs);
    if (fields.sqlState === "XX000") {
      LOG.error("A call failed", { reason: messageOf(error) });
    }
    return { kind: "failed", fields };
  }
}

function writeDown(
  { audit, asker, from, context: { node } }: Asking,
  statement: Statement,
  outcome: string,
  startedAtMs: number,
): void {
  const audited = auditedOf(statement, asker);
  if (!audited) return;
  const tookMs = node.nowMs() - startedAtMs;
  audit.tell({ ...audited, from, outcome, tookMs });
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
  { context, asker, traces }: Asking,
  statement: Statement,
  end: CallEnd,
): Promise<Outcome> {
  const kind = "done";
  switch (statement.kind) {
    case "empty":
      return { kind, messages: [emptyQuery()], json: null, encoding: null };
    case "answer":
      throw new SqlProblem("55000", "The startup message contained no call");
    case "set_encoding": {
      const encoding = statement.encoding.toUpperCase();
      if (asker !== "extension" && encoding !== "UTF8") {
        throw new SqlProblem("22023", "The bridge speaks UTF8 only");
      }
      const messages = [
        parameterStatus("client_encoding", encoding),
        commandComplete("SET"),
      ];
      return { kind, messages, json: null, encoding };
    }
    default: {
      const startedAtMs = context.node.nowMs();
      const caller = { asker, end };
      const { columns, rows } = await answer(context, statement, caller);
      if (traces) {
        const name = statement.kind === "call"
          ? statement.operation
          : statement.name;
        const ms = Number((context.node.nowMs() - startedAtMs).toFixed(3));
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
