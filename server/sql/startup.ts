import {
  CANCEL_REQUEST,
  decodeRawText,
  encodeAuthentication,
  encodeNotification,
  negotiateVersion,
  parameterStatus,
  PG_PROTOCOL_VERSION,
  rawIntegerAt,
  READY_FOR_QUERY,
} from "../../pg/protocol/mod.ts";
import { type ClientConnection, ClientProtocolError } from "./client_connection.ts";

/** The timeout for each message of the login. */
const LOGIN_TIMEOUT_MS = 5000;
/** The extension's startup message may contain a call. */
const MAX_STARTUP_WITH_CALL_BYTES = 65_536;

interface Startup {
  /** The call that the message contains, in hexadecimal; null if there is none. */
  readonly call: string | null;
}

/**
 * Reads the startup message; null if none comes. No password is needed, because only PostgreSQL's OS user can open the
 * socket. Call {@linkcode sendReady} next.
 *
 * @throws {ClientProtocolError} If the client violates the protocol.
 */
export async function readStartup(connection: ClientConnection): Promise<Startup | null> {
  const { body = "" } = await connection.next(MAX_STARTUP_WITH_CALL_BYTES, LOGIN_TIMEOUT_MS, true) ?? {};
  const code = rawIntegerAt(body);
  if (body.length < 4 || code === CANCEL_REQUEST) return null;
  // libpq never asks for encryption on a Unix socket.
  if (code >>> 16 !== PG_PROTOCOL_VERSION >>> 16) throw new ClientProtocolError("The client speaks another protocol");
  if (code !== PG_PROTOCOL_VERSION) await connection.write(negotiateVersion(), LOGIN_TIMEOUT_MS);
  const words = decodeRawText(body.slice(4)).split("\0");
  return { call: words.find((_, at) => at % 2 === 1 && words[at - 1] === "options") ?? null };
}

/** Ends the login. `answer` is the result of the startup message's call, if that is ready. */
export function sendReady(connection: ClientConnection, version: string, answer: string | null): Promise<void> {
  return connection.write(
    [
      encodeAuthentication("ok"),
      parameterStatus("server_version", `15.0 (pgraft ${version})`),
      parameterStatus("server_encoding", "UTF8"),
      parameterStatus("client_encoding", "UTF8"),
      parameterStatus("DateStyle", "ISO, MDY"),
      parameterStatus("integer_datetimes", "on"),
      parameterStatus("standard_conforming_strings", "on"),
      answer === null ? "" : encodeNotification("answer", answer),
      READY_FOR_QUERY,
    ].join(""),
    LOGIN_TIMEOUT_MS,
  );
}
