import {
  encodeRawMessage,
  encodeValues,
  rawIntegerAt,
  type RawMessage,
  type RawText,
} from "../../../../pg/protocol/mod.ts";

/** The name of the router's own prepared statement. An unnamed one would replace the client's. */
export const OWN_STATEMENT = "pgraft_router";

export const LOCK_NOT_AVAILABLE = "55P03";

/** Ends a request of the extended protocol. */
const SYNC_MESSAGE: RawText = encodeRawMessage("S");

/** A coroutine that yields until a socket is ready or an answer has come. */
export type RouterScript<T> = Generator<void, T, void>;

/** A script's connection to a client or a server. Its calls throw if the connection is lost. */
export interface ScriptLine {
  send(text: RawText): RouterScript<void>;
  receive(): RouterScript<RawMessage>;
  /**
   * The hash of the TLS server's certificate for channel binding; empty if its algorithm has none (RFC 5929), null
   * without TLS.
   */
  certificateHash(): RawText | null;
  /** Collects the notifications and parameter changes, which are meant for the client. */
  readonly others: RawMessage[];
}

/** A connection was lost, or an answer has not come in time. */
export class NoAnswer extends Error {}

/** The server has answered with an error. */
export class ServerRefusal extends Error {
  override readonly name = "ServerRefusal";
  /** The SQLSTATE. */
  readonly code: string;

  /** `body` is that of the ErrorResponse. */
  constructor(readonly body: RawText) {
    const field = (letter: string): string => body.split("\0").find((one) => one.startsWith(letter))?.slice(1) ?? "";
    super(field("M"));
    this.code = field("C");
  }
}

/** `types` has the number of parameters and their types, as the body of ParameterDescription does. */
export function encodeParse(name: RawText, text: RawText, types: RawText = "\0\0"): RawText {
  return encodeRawMessage("P", `${name}\0${text}\0${types}`);
}

/** Encodes a statement of the router's own. Unlike a simple query, it can't be more than one statement. */
export function encodeStatement(text: RawText, parameters: readonly (RawText | null)[] = []): RawText {
  return encodeParse(OWN_STATEMENT, text) +
    encodeRawMessage("B", `\0${OWN_STATEMENT}\0\0\0${encodeValues(parameters)}\0\0`) +
    encodeRawMessage("E", "\0\0\0\0\0") + CLOSE_OWN_STATEMENT;
}

/**
 * Closes the router's statement. An error skips the rest of a request, so this is also sent as a request of its own.
 */
const CLOSE_OWN_STATEMENT: RawText = encodeRawMessage("C", `S${OWN_STATEMENT}\0`);

/** In a session whose transactions are deferrable, a query could wait for other sessions without limit. */
const NOT_DEFERRABLE = encodeStatement("set transaction_deferrable = off");

/** A null value is an empty text. */
export type RawRows = readonly (readonly RawText[])[];

/** The server's answer to one request. */
export interface ServerAnswer {
  readonly rows: RawRows;
  /** For each statement that was described, the types of its parameters, and its columns unless that has failed. */
  readonly types: RawText[];
  readonly columns: RawText[];
  readonly error: ServerRefusal | null;
}

/** Sends a request, and reads its answer. A failure leaves no statement of the router behind. */
export function* sendRequest(server: ScriptLine, messages: RawText): RouterScript<ServerAnswer> {
  const answer = yield* exchange(server, NOT_DEFERRABLE + messages);
  if (answer.error) yield* exchange(server, CLOSE_OWN_STATEMENT);
  return answer;
}

function* exchange(server: ScriptLine, messages: RawText): RouterScript<ServerAnswer> {
  yield* server.send(messages + SYNC_MESSAGE);
  const [rows, types, columns]: [RawText[][], RawText[], RawText[]] = [[], [], []];
  for (let error: ServerRefusal | null = null;;) {
    const message = yield* server.receive();
    const { type, body } = message;
    if (type === "Z") return { rows, types, columns, error };
    if (type === "t") types.push(body);
    if (type === "T" || type === "n") columns.push(body);
    if (type === "D") rows.push(valuesOf(body));
    if (type === "E") error = new ServerRefusal(body);
    if (type === "A" || type === "S") server.others.push(message);
  }
}

function valuesOf(body: RawText): RawText[] {
  const values: RawText[] = [];
  for (let at = 2; at < body.length;) {
    const size = Math.max(0, rawIntegerAt(body, at));
    values.push(body.slice(at + 4, at += 4 + size));
  }
  return values;
}

/** Why a session can't move to another server. Each text completes the phrase "a session that". */
const MOVE_OBSTACLES = {
  disabled: "has pgraft.move_sessions off",
  open_transaction: "does not end its transaction or statement in time",
  temporary_object: "has a temporary table or another temporary object",
  cursor: "does not close a cursor with hold in time",
  advisory_lock: "holds an advisory lock",
  listener: "listens for notifications, and could miss some",
  unlogged: "could use an unlogged relation that the change empties",
  computed_setting: "may have set a setting by a computed name, while pgraft.session_settings_complete is off",
  backend_state: "may have state in its backend that can't be read",
  sequence_value: "has used a sequence whose currval() a function may read",
  prepared_statement: "has a prepared statement that can't be prepared again",
  defaults: "would get other defaults than at its login",
  login: "has logged in by a method that the router can't repeat",
  encrypted: "is encrypted from the client to PostgreSQL",
  replication: "is a replication connection",
  too_large: "has more settings or prepared statements than the router reads",
  unsearched: "is in a database that could not be searched",
  unreadable: "does not let the router read its state",
} as const;

/** Why a session can't move. */
export class MoveObstacle {
  /** Completes the phrase "a session that". */
  readonly text: string;

  /** `cause` names the function, relation or setting. */
  constructor(readonly reason: keyof typeof MOVE_OBSTACLES, readonly cause = "") {
    this.text = MOVE_OBSTACLES[reason] + (cause === "" ? "" : ` (${cause})`);
  }
}

/** A session can't continue on a server, and a retry would not help. */
export class MoveRefusal extends Error {}
