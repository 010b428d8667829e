/**
 * Configures postgres.js as a single connection. The library's pooling, timeouts and backoff are turned off, because
 * connection.ts decides when to give up and when to reconnect.
 *
 * @module
 */
import { createConnection, type Socket } from "node:net";
import postgres from "postgres";
import { type HostPort, nullIfClosed } from "../../../base/mod.ts";
import { decodeRawText, errorFieldOf, MessageReader } from "../../protocol/mod.ts";
import { InstanceError } from "../host/errors.ts";
import type { InstanceLog } from "../host/options.ts";
import { sessionSettings, type Settings, withoutPreloadOverrides } from "../host/session_settings.ts";
import { serverError } from "./query_errors.ts";

/** A fixed reconnect delay: the library's own backoff grows to seconds. */
const RECONNECT_PAUSE_S = 0.01;
/** The SQLSTATE for a database that does not exist. */
const INVALID_CATALOG_NAME = "3D000";

/** The library buffers each message whole. Errors and notices can quote text that a database's owner has chosen. */
const MAX_MESSAGE_BYTES = 1024 * 1024;
/** Rows are larger, but pgraft's queries choose what they contain. */
const MAX_ROW_BYTES = 256 * 1024 * 1024;
/** A message starts with its type and its length, which includes the length itself. */
const HEADER_BYTES = 5;
const DATA_ROW = "D".charCodeAt(0);

/** Where and as whom to log in. */
export interface LoginOptions {
  /** Session settings, which override pgraft's defaults. */
  readonly settings?: Settings;
  /** `postgres` by default. */
  readonly database?: string;
  /** The superuser by default. */
  readonly user?: string;
  /** By default the login is over the local socket, without a password. */
  readonly tcp?: HostPort & { readonly password: string };
  /** Whether the session loads the configured libraries, as a client's does. A missing one then fails the login. */
  readonly loadsLibraries?: boolean;
}

/** One connection to the server. */
export interface Client {
  readonly sql: postgres.Sql;
  readonly user: string;
  readonly database: string;
  /** The backend's PID. connection.ts sets it after each login, and it is reset to null when the connection closes. */
  pid: number | null;
  /** Closes the connection permanently, also during a login. */
  end(): Promise<void>;
}

/** The server that connections go to. */
export interface LocalServer {
  readonly socketPath: string;
  readonly superuser: string;
  /** Returns the server's current major version, which an upgrade changes. */
  readonly major: () => number;
  /** Used to find the server's processes, whose titles reveal blocked logins and unauthenticated clients. */
  readonly dataDir: string;
  readonly log: InstanceLog;
}

/** Creates a client. The library connects at its first statement. */
export function createClient(target: LocalServer, options: LoginOptions, onClose: () => void): Client {
  const { settings, database = "postgres", user = target.superuser, tcp, loadsLibraries } = options;
  // In a startup packet, a NUL would terminate the name and inject a setting.
  if (`${user}${database}`.includes("\0")) {
    throw new InstanceError("query_failed", "Names cannot contain a NUL character", INVALID_CATALOG_NAME);
  }

  const major = target.major();
  const overrides = sessionSettings(major, user === target.superuser ? "superuser" : "member");
  const defaults = loadsLibraries ? withoutPreloadOverrides(overrides) : overrides;
  const address = tcp ? { host: tcp.host, port: tcp.port } : { path: target.socketPath };
  let socket: Socket | null = null;
  let isEnded = false;
  let refusal: InstanceError | null = null;
  const connect = (): Socket => {
    if (isEnded) throw new InstanceError("no_connection", "The connection was closed before its login");
    // The library silently repeats a login that a full server has refused, which would make that server appear to hang.
    if (refusal) throw refusal;
    socket = limitMessageSize(createConnection(address));
    onLoginRefused(socket, (error) => refusal = error);
    return socket;
  };

  const sql = postgres({
    socket: connect,
    user,
    database,
    pass: tcp?.password ?? "",
    // Otherwise PGSSLMODE in the node's environment would apply.
    ssl: false,
    max: 1,
    prepare: true,
    fetch_types: false,
    idle_timeout: 0,
    max_lifetime: null,
    // Each statement has a deadline, which includes its login.
    connect_timeout: 0,
    backoff: () => RECONNECT_PAUSE_S,
    onnotice: () => {},
    onclose: () => {
      client.pid = null;
      onClose();
    },
    connection: {
      application_name: "pgraft",
      // Notices are ignored anyway, and one that quotes an oversized default would end the login.
      client_min_messages: "error",
      ...defaults,
      ...settings,
    },
  });
  const end = async (): Promise<void> => {
    isEnded = true;
    // Without a timeout it may never resolve. It fails only if the connection is already closed.
    await sql.end({ timeout: 0 }).catch(nullIfClosed);
    // The library closes only a connected socket. One that still connects would complete its login, and stay open.
    if (!socket?.writableEnded) socket?.destroy();
  };
  const client: Client = { sql, user, database, pid: null, end };
  return client;
}

/** Reads the server's messages until the login ends, and reports an error response. */
function onLoginRefused(socket: Socket, report: (error: InstanceError) => void): void {
  const reader = new MessageReader();
  const read = (chunk: Uint8Array): void => {
    reader.push(chunk);
    // The server is local, and `limitMessageSize()` bounds the lengths.
    for (let message = reader.take(() => {}); message; message = reader.take(() => {})) {
      const { type, body } = message;
      if (type === "E") report(serverError(errorFieldOf(body, "C"), decodeRawText(errorFieldOf(body, "M"))));
      if (type === "E" || type === "Z") return void socket.off("data", read);
    }
  };
  socket.on("data", read);
}

/** Follows the headers of the server's messages, and destroys the socket at one that announces too many bytes. */
function limitMessageSize(socket: Socket): Socket {
  const header = new DataView(new ArrayBuffer(HEADER_BYTES));
  let headerBytes = 0;
  /** Where the next byte of a header is, counted from the start of the next chunk. */
  let offset = 0;
  return socket.on("data", (chunk: Uint8Array) => {
    for (let byte = chunk[offset]; byte !== undefined; byte = chunk[offset]) {
      header.setUint8(headerBytes++, byte);
      offset += 1;
      if (headerBytes < HEADER_BYTES) continue;

      const length = header.getUint32(1);
      if (length > (header.getUint8(0) === DATA_ROW ? MAX_ROW_BYTES : MAX_MESSAGE_BYTES)) {
        socket.destroy(new Error(`It sent a message of ${length} bytes, which is too large`));
        return;
      }
      headerBytes = 0;
      offset += Math.max(0, length - (HEADER_BYTES - 1));
    }
    offset -= chunk.length;
  });
}
