import { assert } from "@std/assert";
import { connectTo, writeAll } from "../../../base/mod.ts";
import {
  bytesOfRawText,
  CANCEL_REQUEST,
  decodeRawText,
  encodeRawMessage,
  encodeRawText,
  encodeSslRequest,
  MessageReader,
  PG_PROTOCOL_VERSION,
  rawInteger,
  rawIntegerAt,
  type RawMessage,
  type RawText,
  rawTextOf,
} from "../../../pg/protocol/mod.ts";
import { createScramClient } from "./scram_client.ts";

/** The password of the superuser and of the application's user in test clusters. */
export const TEST_PASSWORD = "password-of-tests";

/** A server's Unix socket, or its TCP address with the login for it: by default the superuser's. */
export type WireAddress =
  | { readonly host: string; readonly port: number; readonly user?: string; readonly password?: string }
  | { readonly socket: string };

/** Options for {@linkcode connectPostgres}. */
export interface WireConnectOptions {
  /** The server's address. */
  readonly address: WireAddress;
  /**
   * The user name.
   *
   * @default {"postgres"}
   */
  readonly user?: string;
  /**
   * The database name.
   *
   * @default {"postgres"}
   */
  readonly database?: string;
  /** Whether it is a connection for logical replication. */
  readonly isReplication?: boolean;
  /**
   * The timeout for connecting and logging in.
   *
   * @default {10_000}
   */
  readonly timeoutMs?: number;
}

/** The result of a statement. */
export interface WireResult {
  /** The rows, in text format. */
  readonly rows: readonly (readonly (string | null)[])[];
  /** The server's notices and warnings. */
  readonly warnings: readonly string[];
}

/** How a statement failed. `refused` is an error from the server. Otherwise the statement may have committed. */
export type WireFailure = "refused" | "lost" | "timeout";

/** The failure of a connection or a statement. */
export class WireError extends Error {
  /** Shows whether the statement may have committed. */
  readonly failure: WireFailure;
  /** The SQLSTATE, such as `57P03`, or empty. */
  readonly code: string;

  /** Creates the error. */
  constructor(failure: WireFailure, message: string, code = "") {
    super(message);
    this.name = "WireError";
    this.failure = failure;
    this.code = code;
  }
}

/** A connection to PostgreSQL. A statement that times out closes the connection. */
export interface WireConnection extends Disposable {
  /**
   * Runs statements and returns the rows of the last.
   *
   * @param sql One or more statements; no parameters.
   * @param timeoutMs After this timeout, the connection is closed without a cancel request.
   * @throws {WireError} When a statement or the connection fails.
   */
  query(sql: string, timeoutMs?: number): Promise<WireResult>;
  /** The backend's PID and secret key, for cancel requests. */
  readonly cancelKey: Uint8Array;
  /** The parameters that the server reported at login. */
  readonly parameters: ReadonlyMap<string, string>;
}

/** Callers that measure time pass a shorter timeout. */
const DEFAULT_CONNECT_MS = 10_000;
const DEFAULT_QUERY_MS = 20_000;
const SSL_ACCEPTED = "S".charCodeAt(0);

/** The authorities of the clusters that this process has started. Clients use TLS only if there is one. */
const authorities = new Set<string>();

/** Has all clients of this process trust an authority, given as PEM. */
export function trustAuthority(certificate: string): void {
  authorities.add(certificate);
}

/**
 * Opens a connection. It supports only simple queries, to keep overhead out of measurements.
 *
 * @param options The address, user and database.
 * @returns The connection. The caller must dispose of it.
 * @throws {WireError} When the login fails or times out.
 */
export async function connectPostgres(options: WireConnectOptions): Promise<WireConnection> {
  const { address, database = "postgres" } = options;
  const login = "socket" in address ? null : address;
  const user = options.user ?? login?.user ?? "postgres";
  const timeoutMs = options.timeoutMs ?? DEFAULT_CONNECT_MS;
  const line = new Line();
  const parameters = new Map<string, string>();
  let cancelKey = new Uint8Array();
  const scram = createScramClient(login?.password ?? TEST_PASSWORD);
  try {
    await line.within(timeoutMs, "connect", async () => {
      await line.open(address);
      await line.send(startup(user, options.isReplication ? `${database}\0replication\0database` : database));
      for (let type = ""; type !== "Z";) {
        const told = await line.next();
        type = told.type;
        if (type === "R") {
          const answer = scram(told.body);
          if (answer !== null) await line.send(frontendMessage("p", answer));
        }
        if (type === "K") cancelKey = new Uint8Array(bytesOfRawText(told.body));
        if (type !== "S") continue;
        const words = decodeRawText(told.body).split("\0");
        parameters.set(words[0] ?? "", words[1] ?? "");
      }
    });
  } catch (error) {
    line.close();
    throw error;
  }
  return {
    query: (sql, queryMs = DEFAULT_QUERY_MS) =>
      line.within(queryMs, sql, async () => {
        await line.send(frontendMessage("Q", `${sql}\0`));
        return await readResult(line);
      }),
    cancelKey,
    parameters,
    [Symbol.dispose]: () => line.close(),
  };
}

/**
 * Sends a cancel request as libpq does, and waits until the server closes the connection.
 *
 * @param address The server.
 * @param cancelKey The key of the connection that runs the statement.
 */
export async function requestCancel(address: WireAddress, cancelKey: Uint8Array): Promise<void> {
  using conn = await dial(address);
  await conn.write(requestPacket(CANCEL_REQUEST, rawTextOf(cancelKey)));
  await conn.read(new Uint8Array(1));
}

async function dial(address: WireAddress, signal: AbortSignal = new AbortController().signal): Promise<Deno.Conn> {
  if ("socket" in address) {
    return await Deno.connect({ transport: "unix", path: address.socket });
  }
  const conn = await connectTo(address, signal);
  conn.setNoDelay(true);
  return conn;
}

/** The socket of a connection, with its timeouts. */
class Line {
  /** Aborts a pending connect. A frozen server's backlog holds only a few hundred connections. */
  readonly #closing = new AbortController();
  readonly #messages = new MessageReader();
  readonly #chunk = new Uint8Array(16_384);
  #conn: Deno.Conn | null = null;

  /** Connects, and changes to TLS if the server offers it, as libpq does by default. */
  async open(address: WireAddress): Promise<void> {
    const plain = await dial(address, this.#closing.signal);
    this.#use(plain);
    if ("socket" in address || authorities.size === 0) return;
    await plain.write(encodeSslRequest());
    const answer = new Uint8Array(1);
    if (await plain.read(answer) === null) throw new WireError("lost", "The server hung up");
    if (answer[0] !== SSL_ACCEPTED) return;
    // The plain connection is used up, and must not be closed any more.
    this.#conn = null;
    this.#use(await Deno.startTls(plain as Deno.TcpConn, { hostname: address.host, caCerts: [...authorities] }));
  }

  #use(conn: Deno.Conn): void {
    this.#conn = conn;
    if (this.#closing.signal.aborted) conn.close();
  }

  async send(bytes: Uint8Array): Promise<void> {
    if (this.#conn) await writeAll(this.#conn, bytes);
  }

  /**
   * Returns the next message, and throws on a fatal error. The outcome is then unknown: the error may come while a
   * commit waits for standbys.
   */
  async next(): Promise<RawMessage> {
    let message;
    while (!(message = this.#messages.take((length) => assert(length >= 4)))) {
      const read = await this.#conn?.read(this.#chunk) ?? null;
      if (read === null) throw new WireError("lost", "The server hung up");
      this.#messages.push(this.#chunk.subarray(0, read));
    }
    const failure = message.type === "E" ? fieldsOf(message.body) : null;
    if (failure && failure.get("V") !== "ERROR") throw new WireError("lost", failure.get("M") ?? "", failure.get("C"));
    return message;
  }

  /** Runs a function with a timeout that closes the connection. Later calls then fail immediately. */
  async within<T>(timeoutMs: number, what: string, run: () => Promise<T>): Promise<T> {
    if (this.#closing.signal.aborted) throw new WireError("lost", "The connection is closed");
    let isLate = false;
    const expire = (): void => {
      isLate = true;
      this.close();
    };
    const dueMs = performance.now() + timeoutMs;
    let timer = setTimeout(() => {
      // A late timer means that this process stalled. The answer may be there already, so take the time to read it.
      const lateMs = Math.max(performance.now() - dueMs, 1);
      timer = setTimeout(expire, Math.min(lateMs, timeoutMs));
    }, timeoutMs);
    try {
      return await run();
    } catch (error) {
      if (isLate) throw new WireError("timeout", `Not within ${timeoutMs} ms: ${what}`);
      const known = error instanceof WireError ? error : new WireError("lost", String(error));
      if (known.failure !== "refused") this.close();
      throw known;
    } finally {
      clearTimeout(timer);
    }
  }

  close(): void {
    if (this.#closing.signal.aborted) return;
    this.#closing.abort();
    this.#conn?.close();
  }
}

async function readResult(line: Line): Promise<WireResult> {
  let rows: (string | null)[][] = [];
  const warnings: string[] = [];
  let failure: ReadonlyMap<string, string> | null = null;
  while (true) {
    const { type, body } = await line.next();
    if (type === "T") rows = [];
    if (type === "D") rows.push(valuesOf(body));
    if (type === "N") warnings.push(fieldsOf(body).get("M") ?? "");
    if (type === "E") failure = fieldsOf(body);
    if (type !== "Z") continue;
    if (failure === null) return { rows, warnings };
    const text = failure.get("M") ?? "";
    throw new WireError("refused", text, failure.get("C"));
  }
}

/** Encodes a StartupMessage. */
export function startup(user: string, database: string): Uint8Array {
  return requestPacket(PG_PROTOCOL_VERSION, encodeRawText(`user\0${user}\0database\0${database}\0\0`));
}

/** Encodes a connection's first packet. */
function requestPacket(code: number, body: RawText): Uint8Array {
  return bytesOfRawText(encodeRawMessage("", rawInteger(code) + body));
}

/** Encodes a frontend message. */
export function frontendMessage(type: string, body: string): Uint8Array {
  return bytesOfRawText(encodeRawMessage(type, encodeRawText(body)));
}

/** The fields of an error or notice, by their letter. */
function fieldsOf(body: RawText): ReadonlyMap<string, string> {
  const fields = decodeRawText(body).split("\0").filter((one) => one !== "");
  return new Map(fields.map((field) => [field.slice(0, 1), field.slice(1)]));
}

function valuesOf(body: RawText): (string | null)[] {
  const values: (string | null)[] = [];
  for (let at = 2; at < body.length;) {
    const size = rawIntegerAt(body, at);
    at += 4;
    values.push(size < 0 ? null : decodeRawText(body.slice(at, at += size)));
  }
  return values;
}
