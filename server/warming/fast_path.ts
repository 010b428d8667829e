/**
 * A superuser's session that calls a function by its OID, with the protocol's FunctionCall message, which postgres.js
 * lacks.
 *
 * SQL can only call a function by name. A database's owner also owns `public`, and can replace that schema at any
 * moment with one that has another `pg_prewarm`. No check prevents this: a standby cannot lock a schema, and the
 * planner would run the owner's code before any condition of the statement.
 *
 * @module
 */
import { nullIfClosed, writeAll } from "../../base/mod.ts";
import { type Instance, InstanceError, sessionSettings, type Settings } from "../../pg/instance/mod.ts";
import {
  bytesOfRawText,
  decodeRawText,
  encodeRawMessage,
  encodeRawText,
  encodeValues,
  MessageReader,
  PG_PROTOCOL_VERSION,
  rawInteger,
  rawIntegerAt,
  type RawMessage,
  type RawText,
} from "../../pg/protocol/mod.ts";

const READ_BYTES = 16 * 1024;
const MAX_MESSAGE_BYTES = 1024 * 1024;
/** As a count of format codes, or as a format code, this selects the text format. */
const TEXT_FORMAT = rawInteger(0, 2);
/** A DataRow starts with the number of columns, and the length of the first. */
const FIRST_VALUE_OFFSET = 6;

/** A request for statements that select at most one column, which must be a number. */
export function queryRequest(text: string): RawText {
  return encodeRawMessage("Q", `${encodeRawText(text)}\0`);
}

/** A request to call a function. Its result is ignored. */
export function callRequest(oid: number, args: readonly (string | number)[]): RawText {
  return encodeRawMessage("F", rawInteger(oid) + TEXT_FORMAT + encodeValues(args.map(String)) + TEXT_FORMAT);
}

export interface FastPathOptions {
  readonly database: string;
  readonly settings: Settings;
  /** Closes the session, even during a request. */
  readonly signal: AbortSignal;
}

/**
 * A session over the local socket. Only its signal bounds a wait. A login that waits for a catalog lock does not notice
 * a closed connection, so each timeout would leave a backend behind.
 */
export class FastPathSession implements Disposable {
  readonly #reader = new MessageReader();
  readonly #buffer = new Uint8Array(READ_BYTES);
  readonly #cleanup = new DisposableStack();

  private constructor(private readonly connection: Deno.Conn, signal: AbortSignal) {
    const close = (): void => this.#cleanup.dispose();
    signal.addEventListener("abort", close);
    this.#cleanup.defer(() => signal.removeEventListener("abort", close));
    this.#cleanup.use(connection);
    if (signal.aborted) close();
  }

  static async open(instance: Instance, { database, settings, signal }: FastPathOptions): Promise<FastPathSession> {
    const { superuser, binaries } = instance.data.options;
    const parameters = {
      user: superuser,
      database,
      application_name: "pgraft",
      client_encoding: "SQL_ASCII",
      ...sessionSettings(binaries.major, "superuser"),
      ...settings,
    };
    const fields = Object.entries(parameters).map(([name, value]) => `${name}\0${encodeRawText(value)}\0`);
    const startup = encodeRawMessage("", `${rawInteger(PG_PROTOCOL_VERSION)}${fields.join("")}\0`);

    const connection = await Deno.connect({ transport: "unix", path: instance.processes.socketPath });
    using cleanup = new DisposableStack();
    const session = cleanup.use(new FastPathSession(connection, signal));
    await session.send([startup]);
    cleanup.move();
    return session;
  }

  /**
   * Sends all requests at once, and returns the value of each row that they select.
   *
   * @throws {InstanceError} `query_failed` for the first error, after which the session remains usable.
   */
  async send(requests: readonly RawText[]): Promise<number[]> {
    // The server may have to write before it has read everything. A failed write also fails the read.
    const [, values] = await Promise.all([
      writeAll(this.connection, bytesOfRawText(requests.join(""))).catch(nullIfClosed),
      this.#readResponses(requests.length),
    ]);
    return values;
  }

  [Symbol.dispose](): void {
    this.#cleanup.dispose();
  }

  async #readResponses(count: number): Promise<number[]> {
    const values: number[] = [];
    let failure: InstanceError | null = null;
    for (let answered = 0; answered < count;) {
      const message = await this.#nextMessage();
      if (message === null) throw new InstanceError("no_connection", failure?.message ?? "The connection was closed");
      const { type, body } = message;
      if (type === "Z") answered += 1;
      if (type === "D") values.push(Number(body.slice(FIRST_VALUE_OFFSET)));
      if (type === "E") failure ??= errorOf(body);
      if (type === "R" && rawIntegerAt(body) !== 0) {
        throw new InstanceError("no_connection", "PostgreSQL requested a password on its local socket");
      }
    }
    if (failure) throw failure;
    return values;
  }

  /** Returns null once the connection is closed. */
  async #nextMessage(): Promise<RawMessage | null> {
    while (true) {
      const message = this.#reader.take(checkLength);
      if (message !== null) return message;
      const count = await this.connection.read(this.#buffer).catch(nullIfClosed);
      if (count === null) return null;
      this.#reader.push(this.#buffer.subarray(0, count));
    }
  }
}

function checkLength(length: number): void {
  if (length >= 4 && length <= MAX_MESSAGE_BYTES) return;
  throw new InstanceError("no_connection", `PostgreSQL sent a message of ${length} bytes`);
}

function errorOf(body: RawText): InstanceError {
  const field = (letter: string): string => body.split("\0").find((text) => text.startsWith(letter))?.slice(1) ?? "";
  return new InstanceError("query_failed", decodeRawText(field("M")), field("C"));
}
