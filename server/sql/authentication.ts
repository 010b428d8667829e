import {
  beginScram,
  CANCEL_REQUEST,
  decodeRawText,
  decoyKeys,
  encodeAuthentication,
  encodeNotification,
  errorResponse,
  GSS_REQUEST,
  MAX_STARTUP_BYTES,
  negotiateVersion,
  parameterStatus,
  parseClientFirst,
  PG_PROTOCOL_VERSION,
  rawIntegerAt,
  type RawText,
  READY_FOR_QUERY,
  SCRAM,
  type ScramKeys,
  SSL_REQUEST,
} from "../../pg/protocol/mod.ts";
import { type ClientConnection, ClientProtocolError } from "./client_connection.ts";
import type { Principal } from "./execute_statement.ts";

/** The timeout for each message during authentication. */
const AUTH_TIMEOUT_MS = 5000;
/** The extension's startup message may contain a call. */
const MAX_FIRST_WITH_CALL_BYTES = 65_536;
const MAX_PASSWORD_BYTES = 4096;
/** A client asks for TLS and for GSSAPI, once each. */
const MAX_REFUSALS = 2;

/** How clients authenticate. */
export type AuthMethod =
  /** Trust: only PostgreSQL's OS user can open the socket. */
  | { readonly kind: "trusted" }
  /** A password, checked with SCRAM. */
  | { readonly kind: "scram"; readonly users: ReadonlyMap<string, BridgeUser> };

/** A user that may connect over TCP. */
export interface BridgeUser {
  readonly keys: ScramKeys;
  readonly principal: Exclude<Principal, "extension">;
}

/** A client that passed authentication. */
interface AuthenticatedClient {
  readonly principal: Principal;
  /** The call in the extension's startup message, in statement syntax; null if there is none. */
  readonly call: string | null;
}

/**
 * Reads the startup message and authenticates the client; null if that fails. Call {@linkcode sendReady} next.
 *
 * @throws {ClientProtocolError} If the client violates the protocol.
 */
export async function authenticate(
  connection: ClientConnection,
  guard: AuthMethod,
): Promise<AuthenticatedClient | null> {
  const isTrusted = guard.kind === "trusted";
  const startup = await readStartup(connection, isTrusted ? MAX_FIRST_WITH_CALL_BYTES : MAX_STARTUP_BYTES);
  if (startup === null) return null;
  const words = decodeRawText(startup.slice(4)).split("\0");
  const parameter = (name: string): string | null =>
    words.find((_, at) => at % 2 === 1 && words[at - 1] === name) ?? null;
  if (isTrusted) return { principal: "extension", call: parameter("options") };
  const name = parameter("user") ?? "";
  const user = guard.users.get(name);
  if (await checkPassword(connection, user?.keys ?? decoyKeys(name)) && user) {
    return { principal: user.principal, call: null };
  }
  await connection.write(
    errorResponse({
      severity: "FATAL",
      sqlState: "28P01",
      message: `password authentication failed for user "${name}"`,
      hint: "Users are pgraft_admin and pgraft_monitor, with the tokens of the HTTP API.",
    }),
    AUTH_TIMEOUT_MS,
  );
  return null;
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
    AUTH_TIMEOUT_MS,
  );
}

/** Declines encryption and newer minor versions. Returns the body of the startup message; null if none comes. */
async function readStartup(connection: ClientConnection, maxBytes: number): Promise<RawText | null> {
  for (let refusals = 0; refusals <= MAX_REFUSALS; refusals++) {
    const { body = "" } = await connection.next(maxBytes, AUTH_TIMEOUT_MS, true) ?? {};
    const code = rawIntegerAt(body);
    if (body.length < 4 || code === CANCEL_REQUEST) return null;
    if (code === SSL_REQUEST || code === GSS_REQUEST) {
      await connection.write("N", AUTH_TIMEOUT_MS);
      continue;
    }
    if (code >>> 16 !== PG_PROTOCOL_VERSION >>> 16) throw new ClientProtocolError("The client speaks another protocol");
    if (code !== PG_PROTOCOL_VERSION) await connection.write(negotiateVersion(), AUTH_TIMEOUT_MS);
    return body;
  }
  throw new ClientProtocolError("The client sent too many encryption requests");
}

async function checkPassword(connection: ClientConnection, keys: ScramKeys): Promise<boolean> {
  const ask = async (challenge: RawText): Promise<RawText> => {
    await connection.write(challenge, AUTH_TIMEOUT_MS);
    const message = await connection.next(MAX_PASSWORD_BYTES, AUTH_TIMEOUT_MS);
    return message?.type === "p" ? message.body : "";
  };
  const { mechanism, header, bare } = parseClientFirst(await ask(encodeAuthentication("sasl", `${SCRAM.plain}\0\0`)));
  const exchange = mechanism === SCRAM.plain && beginScram(keys, header + bare);
  if (!exchange) return false;
  const serverFinal = exchange.finish(await ask(encodeAuthentication("saslContinue", exchange.serverFirst)));
  if (serverFinal === null) return false;
  await connection.write(encodeAuthentication("saslFinal", serverFinal), AUTH_TIMEOUT_MS);
  return true;
}
