/**
 * Carries a session's prepared statements to another server. Its client may have kept their descriptions, so each must
 * have the same parameters and columns there, or is replaced by one that fails.
 *
 * @module
 */
import { decodeRawText, encodeRawMessage, rawInteger, type RawText } from "../../../../pg/protocol/mod.ts";
import { type FrontendParser, STAND_IN } from "../wire/parsers.ts";
import { MAY_BE_FETCH } from "../wire/sql_patterns.ts";
import {
  encodeParse,
  encodeStatement,
  MoveObstacle,
  type RawRows,
  type RouterScript,
  type ScriptLine,
  sendRequest,
} from "./exchange.ts";

/** Finds the ID of a stale statement's stand-in in its error. Its description has none. */
export const STALE_STATEMENT: RegExp = new RegExp(`${STAND_IN}(?: (.{36}))?`);
/** A server reads no more while its answers are not read, so a request describes only this many statements. */
const BATCH_SIZE = 64;
const BYTEA_OID = 17;
/** The classes of errors which say that a statement does not fit the schema, as opposed to a server's failure. */
const STALE_CLASSES = /^(?:0A|22|3F|42)/;
/** A constant such as 'now', which was evaluated when the statement was prepared. */
const TIMED_CONSTANT = /['$[({,"\d]\s*(?:now|today|tomorrow|yesterday)\b(?!\()|\be'[^']*\\\w|\bu&'/i;
/** A constant whose meaning may depend on the session's style of dates or strings. */
const STYLED_CONSTANT = /'[^'\d\\]*[\d\\]|\$\D|(?<!is |not )\bnull\b/i;
/** PostgreSQL keeps the whole query that held a PREPARE, and nothing else in it may run again. */
const LONE_PREPARE = /^\s*prepare\s[^;]*(?:;\s*)?$/i;

/** Timeouts for the rest of a request, so that the client waits for no lock and no long query. */
export const LIMITS: RawText = encodeStatement(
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
export function statementsOf(rows: RawRows, hasNewStyle: boolean): SessionStatement[] | MoveObstacle {
  const statements = ["sql", "protocol"].flatMap((first) => rows.filter(([kind]) => kind === first))
    .map(([kind, name = "", text = ""]) => ({ name, text, isSql: kind === "sql" }));
  const altered = statements.find(({ text, isSql }) =>
    (isSql ? !LONE_PREPARE.test(text) : MAY_BE_FETCH.test(text)) || TIMED_CONSTANT.test(text) ||
    hasNewStyle && STYLED_CONSTANT.test(text.replaceAll(/'[a-z_ ]{3,}'/gi, ""))
  );
  return altered ? new MoveObstacle("prepared_statement", decodeRawText(altered.name)) : statements;
}

/**
 * Returns the statements as a server describes them, each after the messages that `before` gives for it.
 *
 * @throws {ServerRefusal} If that fails for another reason than a stale statement. Most drivers leave an unnamed
 * statement behind that they never use again, so that one counts as stale after any failure.
 */
function* describeStatements(
  server: ScriptLine,
  statements: readonly SessionStatement[],
  before: (statement: SessionStatement) => RawText = () => "",
): RouterScript<SessionStatement[]> {
  const described: SessionStatement[] = [];
  for (let size = BATCH_SIZE; described.length < statements.length;) {
    const batch = statements.slice(described.length, described.length + size);
    const messages = batch.map((one) => before(one) + encodeRawMessage("D", `S${one.name}\0`));
    const { types, columns, error } = yield* sendRequest(server, LIMITS + messages.join(""));
    // An error skips the rest of the batch.
    described.push(
      ...batch.slice(0, columns.length + 1).map((one, at) => ({ ...one, types: types[at], columns: columns[at] })),
    );
    if (error && described.at(-1)?.name !== "" && !STALE_CLASSES.test(error.code)) throw error;
    size = error ? 1 : BATCH_SIZE;
  }
  return described;
}

/** Describes the named statements, and that of the last Parse without a name, whose body may be cut or empty. */
export function* describeSession(
  server: ScriptLine,
  named: readonly SessionStatement[],
  { unnamed: parse, hasFetched }: FrontendParser,
): RouterScript<SessionStatement[]> {
  const [, text = "", rest] = parse.split("\0", 3);
  // A part of a statement could be valid, and mean something else.
  const unnamed = { name: "", text: rest === undefined ? "no statement" : text, isSql: false };
  const described = yield* describeStatements(server, parse && !hasFetched ? [...named, unnamed] : named);
  // Without a description of its parameters, the server does not have the unnamed statement.
  return hasFetched ? [...described, { ...unnamed, types: guessTypes(text) }] : described.filter(({ types }) => types);
}

/** Parameters that take the values of a client's Bind in either format, so that it gets as far as the stand-in's error. */
function guessTypes(text: RawText): RawText {
  const count = text.matchAll(/\$(\d{1,4})/g).reduce((most, [, number]) => Math.max(most, Number(number)), 0);
  return rawInteger(count, 2) + rawInteger(BYTEA_OID).repeat(count);
}

/** Prepares described statements again. A stale one keeps its name, which the client may still deallocate. */
export function* restoreStatements(
  server: ScriptLine,
  statements: readonly SessionStatement[],
): RouterScript<MoveObstacle | null> {
  const restored = yield* describeStatements(
    server,
    statements,
    ({ name, text, isSql, types }) => isSql ? encodeStatement(text) : encodeParse(name, text, types),
  );
  const stale = statements.filter(({ types, columns }, at) =>
    columns === undefined || columns !== restored[at]?.columns || types !== restored[at]?.types
  );
  const standIns = yield* describeStatements(server, stale, ({ name, types }) => {
    const standIn = `select '${STAND_IN} ${crypto.randomUUID()}'::pg_catalog.text::pg_catalog.int4 as "${STAND_IN}"`;
    return encodeRawMessage("C", `S${name}\0`) + encodeParse(name, standIn, types);
  });
  const lost = standIns.find(({ columns }) => columns === undefined);
  return lost ? new MoveObstacle("prepared_statement", decodeRawText(lost.name)) : null;
}
