/**
 * Carries a session's prepared statements to another server. Its client may have kept their descriptions, so each must
 * have the same parameters and columns there. A statement that differs, or can't be prepared, is called stale. It is
 * replaced by a placeholder: a statement of the same name that fails when it is executed.
 *
 * @module
 */
import { decodeRawText, encodeRawMessage, rawInteger, type RawText } from "../../../../pg/protocol/mod.ts";
import { PLACEHOLDER_COLUMN } from "../wire/backend_parser.ts";
import type { FrontendParser } from "../wire/frontend_parser.ts";
import { MAY_BE_FETCH } from "../wire/sql_patterns.ts";
import {
  encodeParse,
  encodeStatement,
  type RawRows,
  type RouterScript,
  type ScriptConnection,
  sendRequest,
} from "./exchange.ts";
import { MoveBlocker } from "./move_blocker.ts";

/** Matches a placeholder's error or RowDescription. In an error, it also captures the placeholder's UUID. */
export const STALE_STATEMENT: RegExp = new RegExp(`${PLACEHOLDER_COLUMN}(?: (.{36}))?`);
/** Statements per request. A larger request could deadlock, because a server stops reading when its output is full. */
const BATCH_SIZE = 64;
const BYTEA_OID = 17;
/** Fails to parse, so a statement with this text counts as stale after a move. */
const INVALID_SQL = "no statement";
/** The classes of errors which say that a statement does not fit the schema, as opposed to a server's failure. */
const STALE_CLASSES = /^(?:0A|22|3F|42)/;
/** A constant such as 'now', which was evaluated when the statement was prepared. */
const TIMED_CONSTANT = /['$[({,"\d]\s*(?:now|today|tomorrow|yesterday)\b(?!\()|\be'[^']*\\\w|\bu&'/i;
/** A constant whose meaning may depend on the session's style of dates or strings. */
const STYLED_CONSTANT = /'[^'\d\\]*[\d\\]|\$\D|(?<!is |not )\bnull\b/i;
/** A constant of plain words, which no style affects. */
const PLAIN_CONSTANT = /'[a-z_ ]{3,}'/gi;
/** PostgreSQL keeps the whole query that held a PREPARE, and nothing else in it may run again. */
const LONE_PREPARE = /^\s*prepare\s[^;]*(?:;\s*)?$/i;

/** Timeouts for the rest of a request, so that the client waits for no lock and no long query. */
export const SET_TIMEOUTS: RawText = encodeStatement(
  `select where pg_catalog.concat(pg_catalog.set_config('lock_timeout', '200ms', true),
  pg_catalog.set_config('statement_timeout', '3s', true)) is null`,
);

/** A prepared statement of a session. */
export interface SessionStatement {
  /** Empty for the unnamed statement. */
  readonly name: RawText;
  readonly text: RawText;
  /** Whether the text is a PREPARE command. */
  readonly isSql: boolean;
  /** The bodies of its ParameterDescription and RowDescription. A stale statement has no columns. */
  readonly types?: RawText | undefined;
  readonly columns?: RawText | undefined;
}

/** Reads a session's statements from the rows of its state. Those of PREPARE come first: others may execute them. */
export function statementsOf(rows: RawRows, hasStyleChanged: boolean): SessionStatement[] | MoveBlocker {
  const rowsOf = (wanted: string): RawRows => rows.filter(([kind]) => kind === wanted);
  const statements = [...rowsOf("sql"), ...rowsOf("protocol")].map(([kind, name = "", text = ""]) => ({
    name,
    text,
    isSql: kind === "sql",
  }));
  const unsafe = statements.find((statement) => !canPrepareAgain(statement, hasStyleChanged));
  return unsafe ? new MoveBlocker("prepared_statement", decodeRawText(unsafe.name)) : statements;
}

/** Whether preparing a statement's text again has no side effect, and gives it the same meaning. */
function canPrepareAgain({ text, isSql }: SessionStatement, hasStyleChanged: boolean): boolean {
  if (isSql && !LONE_PREPARE.test(text)) return false;
  // PostgreSQL crashes when it describes a FETCH whose cursor is closed.
  if (!isSql && MAY_BE_FETCH.test(text)) return false;
  if (TIMED_CONSTANT.test(text)) return false;
  if (!hasStyleChanged) return true;
  // A setting such as DateStyle has changed since a statement was prepared, so a literal may now parse differently.
  return !STYLED_CONSTANT.test(text.replaceAll(PLAIN_CONSTANT, ""));
}

/**
 * Returns the statements as a server describes them, each after the messages that `encodeSetup` gives for it.
 *
 * @throws {ServerError} If that fails for another reason than a stale statement. Most drivers leave an unnamed
 * statement behind that they never use again, so that one counts as stale after any failure.
 */
function* describeStatements(
  server: ScriptConnection,
  statements: readonly SessionStatement[],
  encodeSetup: (statement: SessionStatement) => RawText = () => "",
): RouterScript<SessionStatement[]> {
  const described: SessionStatement[] = [];
  let batchSize = BATCH_SIZE;
  while (described.length < statements.length) {
    const batch = statements.slice(described.length, described.length + batchSize);
    const messages = batch.map((statement) => encodeSetup(statement) + encodeRawMessage("D", `S${statement.name}\0`));
    const { types, columns, error } = yield* sendRequest(server, SET_TIMEOUTS + messages.join(""));

    // An error skips the rest of the batch. The failed statement is the first without columns.
    const reached = batch.slice(0, columns.length + 1);
    described.push(
      ...reached.map((statement, index) => ({ ...statement, types: types[index], columns: columns[index] })),
    );
    const isUnnamed = described.at(-1)?.name === "";
    if (error && !isUnnamed && !STALE_CLASSES.test(error.code)) throw error;
    // After a failure, send single statements until one succeeds, since each error discards the rest of its batch.
    batchSize = error ? 1 : BATCH_SIZE;
  }
  return described;
}

/** Describes the named statements, and the unnamed one, whose text is known only from the client's last Parse. */
export function* describeSession(
  server: ScriptConnection,
  named: readonly SessionStatement[],
  frontend: FrontendParser,
): RouterScript<SessionStatement[]> {
  // A Parse has a name, a text and parameter types. The parser keeps only the start of a long one.
  const parseBody = frontend.unnamed;
  const [, text = "", afterText] = parseBody.split("\0", 3);
  const isTruncated = afterText === undefined;
  // A part of a statement could be valid, and mean something else.
  const unnamed = { name: "", text: isTruncated ? INVALID_SQL : text, isSql: false };
  if (frontend.hasFetched) {
    // Describing a FETCH can crash the server, so the unnamed statement counts as stale.
    const described = yield* describeStatements(server, named);
    return [...described, { ...unnamed, types: guessTypes(text) }];
  }

  const described = yield* describeStatements(server, parseBody ? [...named, unnamed] : named);
  // Without a description of its parameters, the server does not have the unnamed statement.
  return described.filter(({ types }) => types);
}

/** Returns parameter types that accept a client's Bind in either format, so that it reaches the placeholder's error. */
function guessTypes(text: RawText): RawText {
  const count = text.matchAll(/\$(\d{1,4})/g).reduce((most, [, number]) => Math.max(most, Number(number)), 0);
  return rawInteger(count, 2) + rawInteger(BYTEA_OID).repeat(count);
}

/** Prepares described statements again. A stale one keeps its name, which the client may still deallocate. */
export function* restoreStatements(
  server: ScriptConnection,
  statements: readonly SessionStatement[],
): RouterScript<MoveBlocker | null> {
  const restored = yield* describeStatements(
    server,
    statements,
    ({ name, text, isSql, types }) => isSql ? encodeStatement(text) : encodeParse(name, text, types),
  );
  const stale = statements.filter(({ types, columns }, index) =>
    columns === undefined || columns !== restored[index]?.columns || types !== restored[index]?.types
  );

  // A placeholder fails when it is executed. loop/move_errors.ts rewrites that error for the client.
  const placeholders = yield* describeStatements(server, stale, encodePlaceholder);
  const lost = placeholders.find(({ columns }) => columns === undefined);
  return lost ? new MoveBlocker("prepared_statement", decodeRawText(lost.name)) : null;
}

/** Closes a statement, and prepares its placeholder. The cast through text defers the failure until execution. */
function encodePlaceholder({ name, types }: SessionStatement): RawText {
  const invalidInteger = `${PLACEHOLDER_COLUMN} ${crypto.randomUUID()}`;
  const text = `select '${invalidInteger}'::pg_catalog.text::pg_catalog.int4 as "${PLACEHOLDER_COLUMN}"`;
  return encodeRawMessage("C", `S${name}\0`) + encodeParse(name, text, types);
}
