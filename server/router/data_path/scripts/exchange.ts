/**
 * The building blocks of scripts: the connection that they use, its errors, and requests in the extended query
 * protocol. These requests run in a client's session, so they must leave its prepared statements as they were.
 *
 * @module
 */
import {
  encodeRawMessage,
  encodeValues,
  errorFieldOf,
  rawIntegerAt,
  type RawMessage,
  type RawText,
} from "../../../../pg/protocol/mod.ts";
import { LENGTH_BYTES } from "../wire/framing.ts";

/** The name of the router's own prepared statement. An unnamed one would replace the client's. */
export const OWN_STATEMENT = "pgraft_router";

/** The SQLSTATE of a statement that has reached `lock_timeout`. */
export const LOCK_NOT_AVAILABLE = "55P03";

/** Ends a request of the extended protocol. */
const SYNC_MESSAGE: RawText = encodeRawMessage("S");

/** A coroutine that yields until a socket is ready or an answer has come. */
export type RouterScript<T> = Generator<void, T, void>;

/** A script's connection to a client or a server. Its calls throw if the connection is lost. */
export interface ScriptConnection {
  send(text: RawText): RouterScript<void>;
  receive(): RouterScript<RawMessage>;
  /**
   * The hash of the TLS server's certificate for channel binding; empty if its algorithm has none (RFC 5929), null
   * without TLS.
   */
  certificateHash(): RawText | null;
  /** Collects the notifications and parameter changes, which are meant for the client. */
  readonly asyncMessages: RawMessage[];
}

/** A connection was lost, or an answer has not come in time. */
export class NoResponseError extends Error {}

/** The server has answered with an error. */
export class ServerError extends Error {
  override readonly name = "ServerError";
  /** The SQLSTATE. */
  readonly code: string;

  /** `body` is that of the ErrorResponse. */
  constructor(readonly body: RawText) {
    super(errorFieldOf(body, "M"));
    this.code = errorFieldOf(body, "C");
  }
}

/** Encodes a Parse message. `types` has the format of a ParameterDescription's body. */
export function encodeParse(name: RawText, text: RawText, types: RawText = "\0\0"): RawText {
  return encodeRawMessage("P", `${name}\0${text}\0${types}`);
}

/** Encodes a statement of the router's own. Unlike a simple query, it can't be more than one statement. */
export function encodeStatement(text: RawText, parameters: readonly (RawText | null)[] = []): RawText {
  const unnamedPortal = "\0";
  const allInTextFormat = "\0\0";
  const noRowLimit = "\0\0\0\0";
  const values = allInTextFormat + encodeValues(parameters);
  const bind = encodeRawMessage("B", `${unnamedPortal}${OWN_STATEMENT}\0${values}${allInTextFormat}`);
  const execute = encodeRawMessage("E", unnamedPortal + noRowLimit);
  return encodeParse(OWN_STATEMENT, text) + bind + execute + CLOSE_OWN_STATEMENT;
}

/**
 * Closes the router's statement. An error skips the rest of a request, so this is also sent as a request of its own.
 */
const CLOSE_OWN_STATEMENT: RawText = encodeRawMessage("C", `S${OWN_STATEMENT}\0`);

/** In a session whose transactions are deferrable, a query could wait for other sessions without limit. */
const NOT_DEFERRABLE = encodeStatement("set transaction_deferrable = off");

/** Rows in text format. NULL becomes the empty string. */
export type RawRows = readonly (readonly RawText[])[];

/** The server's answer to one request. */
export interface ServerResponse {
  readonly rows: RawRows;
  /** For each statement that was described, the types of its parameters, and its columns unless that has failed. */
  readonly types: RawText[];
  readonly columns: RawText[];
  readonly error: ServerError | null;
}

/** Sends a request, and reads its answer. A failure leaves no statement of the router behind. */
export function* sendRequest(server: ScriptConnection, messages: RawText): RouterScript<ServerResponse> {
  const response = yield* exchange(server, NOT_DEFERRABLE + messages);
  if (response.error) yield* exchange(server, CLOSE_OWN_STATEMENT);
  return response;
}

/** Sends a request, and returns its rows. Throws the server's error. */
export function* queryRows(server: ScriptConnection, messages: RawText): RouterScript<RawRows> {
  const { rows, error } = yield* sendRequest(server, messages);
  if (error) throw error;
  return rows;
}

/** Sends messages and a Sync, and reads up to ReadyForQuery. Acknowledgements and notices are discarded. */
function* exchange(server: ScriptConnection, messages: RawText): RouterScript<ServerResponse> {
  yield* server.send(messages + SYNC_MESSAGE);

  const rows: RawText[][] = [];
  const types: RawText[] = [];
  const columns: RawText[] = [];
  let error: ServerError | null = null;
  while (true) {
    const message = yield* server.receive();
    switch (message.type) {
      case "Z": // ReadyForQuery
        return { rows, types, columns, error };
      case "t": // ParameterDescription
        types.push(message.body);
        break;
      case "T": // RowDescription
      case "n": // NoData
        columns.push(message.body);
        break;
      case "D": // DataRow
        rows.push(parseDataRow(message.body));
        break;
      case "E": // ErrorResponse
        error = new ServerError(message.body);
        break;
      case "A": // NotificationResponse
      case "S": // ParameterStatus
        server.asyncMessages.push(message);
    }
  }
}

/** A DataRow has a column count of two bytes. Each value then follows its length, which is -1 for NULL. */
function parseDataRow(body: RawText): RawText[] {
  const values: RawText[] = [];
  let offset = 2;
  while (offset < body.length) {
    const start = offset + LENGTH_BYTES;
    offset = start + Math.max(0, rawIntegerAt(body, offset));
    values.push(body.slice(start, offset));
  }
  return values;
}
