/**
 * Sends the same messages to PostgreSQL and to a router, and compares the responses. See differential_test.ts.
 *
 * @module
 */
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

/** The messages that answer one request, each as its type and its body. */
type Answer = RawText[];

/** The documented differences. There are no others, but for the process ID and key of the login. */
const ALLOWED = {
  /** A session may end once a switchover has begun: by pgraft, or by PostgreSQL's own shutdown. */
  ending: /^ESFATAL\0.*\0M(?:pgraft: |terminating connection due to administrator command)/s,
  /** A statement whose table has changed may fail after a move, whatever it would have done. */
  stale: /^ESERROR\0.*\0C0A000\0Mcached plan must not change result type\0/s,
  /** After a FETCH, a move leaves a stale unnamed statement even in a session that had none. Using it still fails. */
  noUnnamed: /^ESERROR\0.*\0C26000\0Munnamed prepared statement does not exist\0/s,
  /** A move may report parameters again. Their values are compared instead. */
  report: /^S/,
  /** Each server has its own OIDs of tables, which follow the name of a column. */
  tableOid: /([^\0]+\0).{4}(.{14})/gs,
  /** The router's answer to a cancel names no location in PostgreSQL's source. */
  source: /(?<=\0C57014\0M[^\0]*\0)F.*/s,
};
const SHOWN_STEPS = 8;

/** One of a conversation's two sessions. */
export class Side implements Disposable {
  readonly parameters = new Map<string, string>();
  cancelKey: RawText = "";
  /** The transaction status of the last ReadyForQuery. */
  status = "I";
  /** The fatal error, or why there is none. Null while the session lives. */
  ending: RawText | null = null;
  /** Awaited before each read, to make a slow reader. */
  beforeRead: (() => Promise<unknown>) | null = null;
  readonly #messages = new MessageReader();
  readonly #chunk = new Uint8Array(65_536);
  #other: WireConnection | null = null;

  constructor(readonly cluster: PgCluster, readonly places: readonly WireAddress[], readonly conn: Deno.TcpConn) {
    conn.setNoDelay(true);
  }

  async logIn(name: string): Promise<void> {
    const parameters = `user\0app\0database\0postgres\0application_name\0${name}\0search_path\0${name}\0\0`;
    await this.send(encodeRawMessage("", rawInteger(PG_PROTOCOL_VERSION) + parameters));
    const scram = createScramClient(TEST_PASSWORD);
    while (true) {
      const last = present((await this.read("RZ"))?.at(-1), `a login: ${this.ending}`);
      if (last[0] === "Z") return;
      const response = scram(last.slice(1));
      if (response !== null) await this.send(encodeRawMessage("p", response));
    }
  }

  /** If the session has ended, the next read says why. */
  async send(text: RawText): Promise<void> {
    const bytes = bytesOfRawText(text);
    for (let at = 0; at < bytes.length;) at += await this.conn.write(bytes.subarray(at)).catch(() => Infinity);
  }

  /** Reads up to a message of one of the types. Null if the session ends first. */
  async read(lastTypes: string, answer: Answer = []): Promise<Answer | null> {
    while (this.ending === null) {
      const message = this.#messages.take((length) => assert(length >= 4));
      if (message === null) await this.#receive();
      else if (message.type === "E" && message.body.startsWith("SFATAL")) this.ending = `E${message.body}`;
      else {
        const { type, body } = message;
        if (type === "K") this.cancelKey = body;
        if (type === "Z") this.status = body;
        if (type === "S") this.parameters.set(body.slice(0, body.indexOf("\0")), body);
        answer.push(type + body);
        if (lastTypes.includes(type)) return answer;
      }
    }
    return null;
  }

  async #receive(): Promise<void> {
    await this.beforeRead?.();
    const timer = setTimeout(() => this.conn.close(), UNTIL_TIMEOUT_MS);
    const size = await this.conn.read(this.#chunk).catch(String);
    clearTimeout(timer);
    if (typeof size === "number") this.#messages.push(this.#chunk.subarray(0, size));
    else this.ending = size ?? "closed";
  }

  /** Runs SQL in another session. If a switchover ends that one, the SQL is repeated. */
  aside(sql: string): Promise<WireResult> {
    return until(async () => {
      const other = this.#other ?? await connectPostgres({ address: present(this.places[0], "an address") });
      this.#other = null;
      using stack = new DisposableStack();
      const result = await stack.use(other).query(sql);
      stack.move();
      this.#other = other;
      return result;
    }, { what: sql });
  }

  [Symbol.dispose](): void {
    this.#other?.[Symbol.dispose]();
    this.conn[Symbol.dispose]();
  }
}

/** Requests that are sent at once. */
export interface Exchange {
  readonly requests: readonly RawText[];
  /** The types of the messages that end an answer. By default that is ReadyForQuery. */
  readonly lastTypes?: string;
  readonly mayBeStale?: boolean;
  /** Runs between sending and reading. */
  readonly afterSending?: (side: Side) => Promise<unknown>;
  /** Runs while the answers are read, and unblocks the first request. */
  readonly unblock?: (side: Side, isOver: () => boolean) => Promise<unknown>;
}

/** Unwinds a conversation whose session has ended as it may. */
export class SessionEnd extends Error {}

/** A pair of sessions, one through the router (the subject) and one to the reference server. */
export class Conversation {
  hasMetSwitchover = false;
  /** Its unnamed statement is then stale after each move. */
  hasFetched = false;
  requests = 0;
  migrations = 0;
  staleErrors = 0;
  /** The most recent requests, for the report of a difference. */
  readonly recentRequests: string[] = [];
  /** What the table may hold, if that is not simply what the reference has in the end. */
  readonly #outcomes: string[] = [];

  constructor(readonly name: string, readonly random: Random, readonly subject: Side, readonly reference: Side) {}

  note(what: string): void {
    if (this.recentRequests.push(printable(what)) > SHOWN_STEPS) this.recentRequests.shift();
  }

  /** Returns the router's last answer. The reference is asked afterwards, and only what the router has answered. */
  async exchange(exchange: Exchange): Promise<Answer> {
    const { requests } = exchange;
    this.note(requests.join(""));
    this.hasFetched ||= requests.some((request) => /P.{4}\0fetch/s.test(request));
    const { whole, rest } = await this.#play(this.subject, exchange);
    const expected = await this.#play(this.reference, { ...exchange, requests: requests.slice(0, whole.length) });
    assertEquals(this.reference.ending, null);
    this.requests += whole.length;
    for (const [at, answer] of whole.entries()) {
      // PostgreSQL signals a backend twice for one cancel, so the next request may fail either way. Its status is sure.
      const from = exchange.unblock && at > 0 ? -1 : 0;
      this.#compare(answer.slice(from), expected.whole[at]?.slice(from) ?? [], exchange);
    }
    if (this.subject.ending !== null) await this.#end(exchange, whole.length, rest);
    assertEquals(this.subject.parameters, this.reference.parameters);
    return whole.at(-1) ?? [];
  }

  async #play(side: Side, exchange: Exchange): Promise<{ whole: Answer[]; rest: Answer }> {
    const { requests, lastTypes = "Z", afterSending, unblock } = exchange;
    const played = { whole: [] as Answer[], rest: [] as Answer };
    if (requests.length === 0) return played;
    for (let text = requests.join(""); text !== "";) {
      const size = this.random.next() < 0.6 ? text.length : 1 + randomBelow(this.random, text.length);
      await side.send(text.slice(0, size));
      text = text.slice(size);
    }
    await afterSending?.(side);
    const read = async (): Promise<void> => {
      while (played.whole.length < requests.length && await side.read(lastTypes, played.rest)) {
        played.whole.push(played.rest.splice(0));
      }
    };
    await Promise.all([read(), unblock?.(side, () => played.whole.length > 0 || side.ending !== null)]);
    return played;
  }

  #compare(answer: Answer, expected: Answer, { mayBeStale }: Exchange): void {
    const [got, wanted] = [this.#comparable(answer), this.#comparable(expected)];
    const at = [...got, ""].findIndex((message, at) => message !== (wanted[at] ?? ""));
    if (at < 0) return;
    if (mayBeStale && this.hasMetSwitchover && isStale(got)) return void this.staleErrors++;
    const hasStaleUnnamed = this.hasFetched && this.hasMetSwitchover;
    if (hasStaleUnnamed && ALLOWED.noUnnamed.test(wanted[at] ?? "") && this.#hasFailed(got.slice(at))) return;
    throw new Error(
      `Message ${at} differs\nrouter:     ${printable(...got.slice(at))}\nPostgreSQL: ${
        printable(...wanted.slice(at))
      }`,
    );
  }

  /** Whether a request has failed, or ended the session, after no more than ParameterDescription and BindComplete. */
  #hasFailed(answer: Answer): boolean {
    const outcome = answer.find((message) => !/^[t2]/.test(message));
    return outcome === undefined ? this.subject.ending?.includes(ROUTER.prepareFailed) === true : outcome[0] === "E";
  }

  #comparable(answer: Answer): Answer {
    return answer.filter((message) => !this.hasMetSwitchover || !ALLOWED.report.test(message)).map((message) => {
      if (message[0] === "T") return message.slice(0, 3) + message.slice(3).replace(ALLOWED.tableOid, "$1$2");
      return message[0] === "E" ? message.replace(ALLOWED.source, "\0") : message;
    });
  }

  /** The first request without an answer may have run, or not. Those after it must not have. */
  async #end(exchange: Exchange, answered: number, rest: Answer): Promise<never> {
    const ending = this.subject.ending ?? "";
    assert(
      this.hasMetSwitchover && ALLOWED.ending.test(ending),
      `Ended after ${rest.length} messages: ${printable(ending)}`,
    );
    this.#outcomes.push(await this.#contents(this.reference));
    if (!exchange.unblock && !/\0H(?:No statement was running|None of its statements were executed)/.test(ending)) {
      const requests = exchange.requests.slice(answered, answered + 1);
      const { whole: [expected = []] } = await this.#play(this.reference, { ...exchange, requests });
      const begun = this.#comparable(rest);
      this.#compare(begun, this.#comparable(expected).slice(0, begun.length), exchange);
      this.#outcomes.push(await this.#contents(this.reference));
    }
    throw new SessionEnd(/\0M([^\0]*)/.exec(ending)?.[1]);
  }

  async #contents(side: Side): Promise<string> {
    return (await side.aside(`select log::text from ${this.name}.log order by id`)).rows.join(" ");
  }

  /** Nothing that was acknowledged is lost, and nothing has run outside its transaction. */
  async compareTables(): Promise<void> {
    const found = await this.#contents(this.subject);
    if (!this.#outcomes.includes(found)) assertEquals(found, await this.#contents(this.reference), "The tables differ");
  }

  /** Whether the session lives on with another backend than that of its login. */
  async hasMoved(): Promise<boolean> {
    const pid = rawIntegerAt(this.subject.cancelKey);
    const { rows } = await this.subject.aside(
      `select pid from pg_stat_activity where application_name = '${this.name}'`,
    );
    return rows.length === 1 && rows[0]?.[0] !== `${pid}`;
  }
}

export function isStale(answer: Answer): boolean {
  return answer.some((message) => ALLOWED.stale.test(message));
}

function printable(...messages: RawText[]): string {
  return messages.slice(0, 6).map((message) => message.slice(0, 300).replaceAll(/[^ -~]+/g, "·")).join(" | ");
}
