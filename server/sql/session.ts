/**
 * Serves one connection from pgraft's SQL functions: reads simple queries, passes them to run_query.ts, and responds.
 *
 * @module
 */
import { createHash } from "node:crypto";
import {
  type ErrorFields,
  errorResponse,
  type RawMessage,
  type RawText,
  READY_FOR_QUERY,
} from "../../pg/protocol/mod.ts";
import { type ClientConnection, ClientProtocolError } from "./client_connection.ts";
import { runQuery, type SessionOptions } from "./run_query.ts";
import { acceptLogin } from "./startup.ts";

/** How long a session may be idle. */
const IDLE_TIMEOUT_MS = 600_000;
/** How long a client may take to read an answer. */
const WRITE_TIMEOUT_MS = 10_000;
/** The maximum expansion of a value in a call: 6 times for JSON escapes, doubled by hexadecimal. */
const CALL_RATIO = 12;
const CALL_OVERHEAD_BYTES = 65_536;

// The types of the two messages that a client may send.
const QUERY = "Q";
const TERMINATE = "X";

/** libpq may set the encoding before the call. */
const SET_STATEMENT = /^set\s/i;

/** Serves one client until it disconnects or violates the protocol. */
export async function serveSession(connection: ClientConnection, options: SessionOptions): Promise<void> {
  const { node } = options.context;
  const login = await acceptLogin(connection, node.version);
  if (!login) return;
  const maxBytes = CALL_OVERHEAD_BYTES + CALL_RATIO * node.config.raft.maxEntrySizeBytes;

  const disconnected = new AbortController();
  let nextMessage = readAhead(connection, maxBytes, disconnected);
  // Only errors depend on the client's encoding: calls and results are always ASCII.
  let usesUtf8 = true;
  let hasCalled = false;
  while (true) {
    const message = await nextMessage;
    if (message === null || message.type === TERMINATE) return;
    if (message.type !== QUERY) {
      throw new ClientProtocolError("The SQL listener supports only the simple query protocol");
    }

    // A connection of the extension is valid only for the one call that its login has announced.
    if (login.callDigest !== null && !SET_STATEMENT.test(message.body)) {
      const withoutTerminator = message.body.slice(0, -1);
      const digest = createHash("sha256").update(withoutTerminator).digest("hex");
      if (hasCalled || digest !== login.callDigest) {
        throw new ClientProtocolError("The connection was authenticated for a different function call");
      }
      hasCalled = true;
    }

    nextMessage = readAhead(connection, maxBytes, disconnected);
    const outcome = await runQuery({ ...options, signal: disconnected.signal }, message.body);
    let response: RawText;
    if (outcome.kind === "done") {
      if (outcome.encoding !== null) usesUtf8 = outcome.encoding === "UTF8";
      response = outcome.messages;
    } else {
      response = errorResponse(usesUtf8 ? outcome.fields : inAscii(outcome.fields));
    }
    await connection.write(response + READY_FOR_QUERY, WRITE_TIMEOUT_MS);
  }
}

/**
 * Starts reading the next message, and aborts `disconnected` if the client leaves instead. This detects a disconnect
 * while a call is still running. A read error is thrown only when the caller awaits the result.
 */
function readAhead(
  connection: ClientConnection,
  maxBytes: number,
  disconnected: AbortController,
): Promise<RawMessage | null> {
  const message = connection.next(maxBytes, IDLE_TIMEOUT_MS);
  message.then((next) => {
    if (next === null || next.type === TERMINATE) disconnected.abort();
  }, () => disconnected.abort());
  return message;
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
