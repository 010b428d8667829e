// The machinery of differential_test.ts, which compares the router (pgraft's proxy) with PostgreSQL itself.
//
// A conversation has two sides, each a session: the subject goes through a router, which moves it to the new primary in
// a switchover, and the reference goes directly to a server that never stops. A request is a series of protocol
// messages, and its answer is the series that comes back. Both sides get the same requests, and must answer alike.

import { assert, assertEquals } from "@std/assert";
import { present, type Random, randomBelow } from "../../../base/mod.ts";
import {
  bytesOfRawText,
  encodeRawMessage,
  MessageReader,
  PG_PROTOCOL_VERSION,
  rawInteger,
  rawIntegerAt,
  type RawText,
} from "../../../pg/protocol/mod.ts";
import { until, UNTIL_TIMEOUT_MS } from "../../kits/nodes/mod.ts";
import {
  connectPostgres,
  type PgCluster,
  TEST_PASSWORD,
  type WireAddress,
  type WireConnection,
  type WireResult,
} from "../../kits/postgres/mod.ts";
import { createScramClient } from "../../kits/postgres/scram_client.ts";
import { ROUTER } from "../../wording/patterns/router.ts";

/** The type bytes of the messages that PostgreSQL sends. */
export const BACKEND = {
  authentication: "R",
  backendKeyData: "K",
  bindComplete: "2",
  copyInResponse: "G",
  errorResponse: "E",
  noData: "n",
  parameterDescription: "t",
  parameterStatus: "S",
  readyForQuery: "Z",
  rowDescription: "T",
} as const;

/** The transaction statuses of ReadyForQuery. */
export const STATUS = { idle: "I", failedTransaction: "E" } as const;

/** The messages that answer one request. Each is its type byte and its body, with one character for each byte. */
type Answer = RawText[];

/**
 * The documented differences. There are no others, but for the process ID and key of the login. In an ErrorResponse,
 * each field starts with a letter and ends with \0: S is the severity, C the SQLSTATE, M the message and H the hint.
 */
const ALLOWED = {
  /** A session may end once a switchover has begun: by pgraft, or by PostgreSQL's own shutdown. */
  ending: /^ESFATAL\0.*\0M(?:pgraft: |terminating connection due to administrator command)/s,
  /** A statement whose table has changed may be stale after a move. It then fails, whatever it would have done. */
  stale: /^ESERROR\0.*\0C0A000\0Mcached plan must not change result type\0/s,
  /** After a FETCH, a move leaves a stale unnamed statement even in a session that had none. Using it still fails. */
  noUnnamed: /^ESERROR\0.*\0C26000\0Munnamed prepared statement does not exist\0/s,
  /** Each server has its own table OIDs. A column of RowDescription has a name, that OID, and 14 more bytes. */
  tableOid: /([^\0]+\0).{4}(.{14})/gs,
  /** The router's answer to a cancel names no location in PostgreSQL's source. */
  source: /(?<=\0C57014\0M[^\0]*\0)F.*/s,
};
/** The hints with which the router ends a session whose unanswered requests have certainly not run. */
const NOTHING_RAN = /\0H(?:No statement was running|None of its statements were executed)/;
/** A Parse message for a FETCH as the unnamed statement. */
const PARSES_FETCH = /P.{4}\0fetch/s;
/** A message's length includes the four bytes of the length itself. */
const MIN_MESSAGE_LENGTH = 4;
/** A RowDescription's type byte and its number of columns. */
const ROW_DESCRIPTION_HEADER_LENGTH = 3;
/** How often the rest of a request is sent whole, instead of being cut at a random byte. */
const WHOLE_WRITE_PROBABILITY = 0.6;
/** How much the report of a difference shows. */
const SHOWN = { events: 8, messages: 6, characters: 300 };

/** One of a conversation's two sessions. */
export class Side implements Disposable {
  /** The last ParameterStatus for each parameter. */
  readonly parameters = new Map<string, string>();
  cancelKey: RawText = "";
  /** The transaction status of the last ReadyForQuery. */
  status: string = STATUS.idle;
  /** Why the session has ended: its fatal ErrorResponse, a socket error, or "closed". Null while it lives. */
  ending: RawText | null = null;
  /** Awaited before each read, to make a slow reader. */
  beforeRead: (() => Promise<unknown>) | null = null;
  readonly #messages = new MessageReader();
  readonly #chunk = new Uint8Array(65_536);
  #otherSession: WireConnection | null = null;

  /** `addresses` are all those at which this side's server can be reached. `conn` is connected to one of them. */
  constructor(readonly cluster: PgCluster, readonly addresses: readonly WireAddress[], readonly conn: Deno.TcpConn) {
    conn.setNoDelay(true);
  }

  /** Logs in as `app`, with the name as application_name and search_path. */
  async logIn(name: string): Promise<void> {
    const parameters = `user\0app\0database\0postgres\0application_name\0${name}\0search_path\0${name}\0\0`;
    await this.send(encodeRawMessage("", rawInteger(PG_PROTOCOL_VERSION) + parameters));

    const scram = createScramClient(TEST_PASSWORD);
    while (true) {
      const answer = await this.read([BACKEND.authentication, BACKEND.readyForQuery]);
      const last = present(answer?.at(-1), `a login: ${this.ending}`);
      if (last.startsWith(BACKEND.readyForQuery)) return;
      const response = scram(last.slice(1));
      if (response !== null) await this.send(encodeRawMessage("p", response));
    }
  }

  /** Ignores errors: if the session has ended, the next read says why. */
  async send(text: RawText): Promise<void> {
    const bytes = bytesOfRawText(text);
    let sent = 0;
    while (sent < bytes.length) sent += await this.conn.write(bytes.subarray(sent)).catch(() => bytes.length);
  }

  /** Appends messages to `answer`, up to one of these types, and returns it. Returns null if the session ends first. */
  async read(lastTypes: readonly string[], answer: Answer = []): Promise<Answer | null> {
    while (this.ending === null) {
      const message = this.#messages.take((length) => assert(length >= MIN_MESSAGE_LENGTH));
      if (message === null) {
        await this.#receive();
        continue;
      }

      const { type, body } = message;
      if (type === BACKEND.errorResponse && body.startsWith("SFATAL")) {
        this.ending = type + body;
        return null;
      }
      if (type === BACKEND.backendKeyData) this.cancelKey = body;
      if (type === BACKEND.readyForQuery) this.status = body;
      if (type === BACKEND.parameterStatus) this.parameters.set(body.slice(0, body.indexOf("\0")), body);
      answer.push(type + body);
      if (lastTypes.includes(type)) return answer;
    }
    return null;
  }

  async #receive(): Promise<void> {
    await this.beforeRead?.();
    const timer = setTimeout(() => this.conn.close(), UNTIL_TIMEOUT_MS);
    const sizeOrError = await this.conn.read(this.#chunk).catch(String);
    clearTimeout(timer);
    if (typeof sizeOrError === "number") this.#messages.push(this.#chunk.subarray(0, sizeOrError));
    else this.ending = sizeOrError ?? "closed";
  }

  /** Runs SQL in a second session, which stays open. If a switchover ends it, the SQL is repeated in a new one. */
  queryInOtherSession(sql: string): Promise<WireResult> {
    return until(async () => {
      const session = this.#otherSession ??
        await connectPostgres({ address: present(this.addresses[0], "an address") });
      this.#otherSession = null;
      using closeOnError = new DisposableStack();
      const result = await closeOnError.use(session).query(sql);
      closeOnError.move();
      this.#otherSession = session;
      return result;
    }, { what: sql });
  }

  [Symbol.dispose](): void {
    this.#otherSession?.[Symbol.dispose]();
    this.conn[Symbol.dispose]();
  }
}

/** Requests that are sent at once. */
export interface Exchange {
  readonly requests: readonly RawText[];
  /** The types of the messages that end an answer. By default that is ReadyForQuery. */
  readonly lastTypes?: readonly string[];
  /** Whether the subject may answer with the error for a stale statement. */
  readonly mayBeStale?: boolean;
  /** Runs between sending and reading. */
  readonly afterSending?: (side: Side) => Promise<unknown>;
  /** Runs while the answers are read, and cancels the first request, which would otherwise block. */
  readonly unblock?: (side: Side, isOver: () => boolean) => Promise<unknown>;
}

/** What a side has sent back in an exchange. */
interface Responses {
  readonly answers: Answer[];
  /** The beginning of one more answer, if the session has ended. */
  readonly incomplete: Answer;
}

/** Thrown when the subject has ended in an allowed way. Its message is the reason. */
export class SessionEnd extends Error {}

/** A pair of sessions that get the same requests. Its name is also that of its schema, which has a table `log`. */
export class Conversation {
  hasMetSwitchover = false;
  /** Whether its unnamed statement has ever been a FETCH. It is then stale after each move. */
  hasFetched = false;
  requests = 0;
  schemaChanges = 0;
  staleErrors = 0;
  /** The most recent requests and schema changes, for the report of a difference. */
  readonly recentEvents: string[] = [];
  /** What the subject's table may hold if it has ended during a request, which may or may not have run. */
  readonly #possibleTables: string[] = [];

  constructor(readonly name: string, readonly random: Random, readonly subject: Side, readonly reference: Side) {}

  recordEvent(event: string): void {
    this.recentEvents.push(printable(event));
    if (this.recentEvents.length > SHOWN.events) this.recentEvents.shift();
  }

  /**
   * Sends the requests to the subject, and then those that it has answered to the reference. Throws if the answers
   * differ, and otherwise returns the subject's last answer.
   */
  async exchange(exchange: Exchange): Promise<Answer> {
    const { requests } = exchange;
    this.recordEvent(requests.join(""));
    this.hasFetched ||= requests.some((request) => PARSES_FETCH.test(request));

    const { answers, incomplete } = await this.#run(this.subject, exchange);
    const expected = await this.#run(this.reference, { ...exchange, requests: requests.slice(0, answers.length) });
    this.requests += answers.length;

    assertEquals(this.reference.ending, null);
    for (const [index, answer] of answers.entries()) {
      const expectedAnswer = expected.answers[index] ?? [];
      // PostgreSQL signals a backend twice for one cancel, so the next request may fail for either of two reasons.
      // Only its ReadyForQuery is certain.
      const followsCancel = exchange.unblock !== undefined && index > 0;
      if (followsCancel) this.#assertAlike(answer.slice(-1), expectedAnswer.slice(-1), exchange);
      else this.#assertAlike(answer, expectedAnswer, exchange);
    }
    if (this.subject.ending !== null) await this.#throwSessionEnd(exchange, { answers, incomplete });
    assertEquals(this.subject.parameters, this.reference.parameters);
    return answers.at(-1) ?? [];
  }

  async #run(side: Side, exchange: Exchange): Promise<Responses> {
    const { requests, lastTypes = [BACKEND.readyForQuery], afterSending, unblock } = exchange;
    const answers: Answer[] = [];
    const incomplete: Answer = [];
    if (requests.length === 0) return { answers, incomplete };

    await this.#sendInRandomPieces(side, requests.join(""));
    await afterSending?.(side);

    const readAnswers = async (): Promise<void> => {
      while (answers.length < requests.length) {
        if (await side.read(lastTypes, incomplete) === null) return;
        answers.push(incomplete.splice(0));
      }
    };
    const isFirstRequestOver = (): boolean => answers.length > 0 || side.ending !== null;
    await Promise.all([readAnswers(), unblock?.(side, isFirstRequestOver)]);
    return { answers, incomplete };
  }

  async #sendInRandomPieces(side: Side, text: RawText): Promise<void> {
    let rest = text;
    while (rest !== "") {
      const isWhole = this.random.next() < WHOLE_WRITE_PROBABILITY;
      const size = isWhole ? rest.length : 1 + randomBelow(this.random, rest.length);
      await side.send(rest.slice(0, size));
      rest = rest.slice(size);
    }
  }

  /** Throws unless the answers are equal, or differ in an allowed way. */
  #assertAlike(subjectAnswer: Answer, referenceAnswer: Answer, { mayBeStale }: Exchange): void {
    const actual = this.#normalize(subjectAnswer);
    const expected = this.#normalize(referenceAnswer);
    const index = indexOfFirstDifference(actual, expected);
    if (index < 0) return;

    if (mayBeStale && this.hasMetSwitchover && isStale(actual)) {
      this.staleErrors += 1;
      return;
    }
    const hasStaleUnnamed = this.hasFetched && this.hasMetSwitchover;
    const referenceHasNoUnnamed = ALLOWED.noUnnamed.test(expected[index] ?? "");
    if (hasStaleUnnamed && referenceHasNoUnnamed && this.#hasFailed(actual.slice(index))) return;

    const fromRouter = printable(...actual.slice(index));
    const fromPostgres = printable(...expected.slice(index));
    throw new Error(`Message ${index} differs\nrouter:     ${fromRouter}\nPostgreSQL: ${fromPostgres}`);
  }

  /** Whether a request has failed, or ended the session, after no more than ParameterDescription and BindComplete. */
  #hasFailed(answer: Answer): boolean {
    const outcome = answer.find(([type]) => type !== BACKEND.parameterDescription && type !== BACKEND.bindComplete);
    if (outcome !== undefined) return outcome.startsWith(BACKEND.errorResponse);
    return this.subject.ending?.includes(ROUTER.prepareFailed) ?? false;
  }

  /** Removes what may always differ. A move may report parameters again, so their values are compared instead. */
  #normalize(answer: Answer): Answer {
    const isRepeatedReport = ([type]: RawText): boolean => this.hasMetSwitchover && type === BACKEND.parameterStatus;
    return answer.filter((message) => !isRepeatedReport(message)).map(withoutServerDetails);
  }

  /** Checks how the subject has ended. Its first unanswered request may have run, but those after it must not have. */
  async #throwSessionEnd(exchange: Exchange, { answers, incomplete }: Responses): Promise<never> {
    const ending = this.subject.ending ?? "";
    const isAllowed = this.hasMetSwitchover && ALLOWED.ending.test(ending);
    assert(isAllowed, `Ended after ${incomplete.length} messages: ${printable(ending)}`);

    this.#possibleTables.push(await this.#tableOf(this.reference));
    if (!exchange.unblock && !NOTHING_RAN.test(ending)) {
      const firstUnanswered = exchange.requests.slice(answers.length, answers.length + 1);
      const expected = await this.#run(this.reference, { ...exchange, requests: firstUnanswered });
      const beginning = this.#normalize(incomplete);
      const expectedBeginning = this.#normalize(expected.answers[0] ?? []).slice(0, beginning.length);
      this.#assertAlike(beginning, expectedBeginning, exchange);
      this.#possibleTables.push(await this.#tableOf(this.reference));
    }

    const reason = /\0M([^\0]*)/.exec(ending)?.[1];
    throw new SessionEnd(reason);
  }

  async #tableOf(side: Side): Promise<string> {
    const { rows } = await side.queryInOtherSession(`select log::text from ${this.name}.log order by id`);
    return rows.join(" ");
  }

  /** Asserts that nothing that was acknowledged is lost, and that nothing has run outside its transaction. */
  async assertTablesAlike(): Promise<void> {
    const table = await this.#tableOf(this.subject);
    if (this.#possibleTables.includes(table)) return;
    assertEquals(table, await this.#tableOf(this.reference), "The tables differ");
  }

  /** Whether the subject lives on with another backend than that of its login. */
  async hasMoved(): Promise<boolean> {
    // A cancel key starts with the backend's PID.
    const loginPid = rawIntegerAt(this.subject.cancelKey);
    const { rows } = await this.subject.queryInOtherSession(
      `select pid from pg_stat_activity where application_name = '${this.name}'`,
    );
    return rows.length === 1 && rows[0]?.[0] !== `${loginPid}`;
  }
}

/** Whether an answer has the error for a stale statement. */
export function isStale(answer: Answer): boolean {
  return answer.some((message) => ALLOWED.stale.test(message));
}

/** Returns -1 if the answers are equal. */
function indexOfFirstDifference(left: Answer, right: Answer): number {
  for (let index = 0; index < Math.max(left.length, right.length); index++) {
    if (left[index] !== right[index]) return index;
  }
  return -1;
}

/** Removes the table OIDs of a RowDescription, and the source location of a cancel's error. */
function withoutServerDetails(message: RawText): RawText {
  if (message.startsWith(BACKEND.errorResponse)) return message.replace(ALLOWED.source, "\0");
  if (!message.startsWith(BACKEND.rowDescription)) return message;
  const header = message.slice(0, ROW_DESCRIPTION_HEADER_LENGTH);
  const columns = message.slice(ROW_DESCRIPTION_HEADER_LENGTH);
  return header + columns.replace(ALLOWED.tableOid, "$1$2");
}

function printable(...messages: RawText[]): string {
  const shortened = messages.slice(0, SHOWN.messages).map((message) => message.slice(0, SHOWN.characters));
  return shortened.map((message) => message.replaceAll(/[^ -~]+/g, "·")).join(" | ");
}
