import { Buffer } from "node:buffer";
import {
  createHash,
  createHmac,
  pbkdf2Sync,
  randomBytes,
  timingSafeEqual,
} from "node:crypto";
import {
  CANCEL_REQUEST,
  concatMessages,
  encodeAuthentication,
  encodeNotification,
  errorResponse,
  GSS_REQUEST,
  negotiateVersion,
  parameterStatus,
  PG_PROTOCOL_VERSION,
  readyForQuery,
  SSL_REQUEST,
} from "../../pg/protocol/mod.ts";
import {
  type ClientConnection,
  ClientProtocolError,
} from "./client_connection.ts";
import type { Principal } from "./execute_statement.ts";

/** The timeout for each message during authentication. */
const AUTH_TIMEOUT_MS = 5000;
/** PostgreSQL's limit for a startup message. */
const MAX_FIRST_BYTES = 10_000;
/** The extension's startup message may contain a call. */
const MAX_FIRST_WITH_CALL_BYTES = 65_536;
const MAX_PASSWORD_BYTES = 4096;
/** A client asks for TLS and for GSSAPI, once each. */
const MAX_REFUSALS = 2;

const SASL = { begin: 10, go_on: 11, end: 12 } as const;
const MECHANISM = "SCRAM-SHA-256";
/** The same as PostgreSQL's default. */
const ITERATIONS = 4096;
const SALT_BYTES = 16;
const NONCE_BYTES = 18;
const DECOY_SECRET = randomBytes(32);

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
 * Reads the startup message and authenticates the client. Call {@linkcode sendReady} next.
 *
 * @param connection The client.
 * @param guard The authentication method.
 * @returns The client; null if it failed to authenticate or disconnected.
 * @throws {ClientProtocolError} If the client violates the protocol.
 */
export async function authenticate(
  connection: ClientConnection,
  guard: AuthMethod,
): Promise<AuthenticatedClient | null> {
  const isTrusted = guard.kind === "trusted";
  const first = await readStartupMessage(
    connection,
    isTrusted ? MAX_FIRST_WITH_CALL_BYTES : MAX_FIRST_BYTES,
  );
  if (first === null) return null;
  const { user, options, minor } = first;
  if (minor !== 0) await write(connection, negotiateVersion());
  if (isTrusted) return { principal: "extension", call: options };
  const principal = await checkPassword(connection, user, guard.users);
  if (principal !== null) return { principal, call: null };
  await write(
    connection,
    errorResponse({
      severity: "FATAL",
      sqlState: "28P01",
      message: `password authentication failed for user "${user}"`,
      hint:
        "Users are pgraft_admin and pgraft_monitor, with the tokens of the HTTP API.",
    }),
  );
  return null;
}

/**
 * Sends AuthenticationOk, the server parameters and ReadyForQuery.
 *
 * @param connection The client.
 * @param version The pgraft version for `server_version`.
 * @param answer The result of the call in the startup message; null if there was none.
 */
export async function sendReady(
  connection: ClientConnection,
  version: string,
  answer: string | null,
): Promise<void> {
  await write(
    connection,
    concatMessages([
      encodeAuthentication(0),
      parameterStatus("server_version", `15.0 (pgraft ${version})`),
      parameterStatus("server_encoding", "UTF8"),
      parameterStatus("client_encoding", "UTF8"),
      parameterStatus("DateStyle", "ISO, MDY"),
      parameterStatus("integer_datetimes", "on"),
      parameterStatus("standard_conforming_strings", "on"),
      ...answer === null ? [] : [encodeNotification("answer", answer)],
      readyForQuery(),
    ]),
  );
}

async function write(
  connection: ClientConnection,
  bytes: Uint8Array,
): Promise<void> {
  await connection.write(bytes, AUTH_TIMEOUT_MS);
}

/** The fields of a startup message. */
interface StartupMessage {
  readonly user: string;
  readonly options: string | null;
  readonly minor: number;
}

async function readStartupMessage(
  connection: ClientConnection,
  maxBytes: number,
): Promise<StartupMessage | null> {
  for (let refusals = 0; refusals <= MAX_REFUSALS; refusals++) {
    const message = await connection.next({
      isFirst: true,
      maxBytes,
      timeoutMs: AUTH_TIMEOUT_MS,
    });
    if (message === null || message.body.length < 4) return null;
    const { body } = message;
    const code = new DataView(body.buffer, body.byteOffset).getUint32(0);
    if (code === CANCEL_REQUEST) return null;
    if (code === SSL_REQUEST || code === GSS_REQUEST) {
      await write(connection, new TextEncoder().encode("N"));
      continue;
    }
    if (code >>> 16 !== PG_PROTOCOL_VERSION >>> 16) {
      throw new ClientProtocolError("The client speaks another protocol");
    }
    const words = new TextDecoder().decode(body.subarray(4)).split("\0");
    const said = (name: string): string | null => {
      const at = words.findIndex((word, i) => i % 2 === 0 && word === name);
      return at < 0 ? null : words[at + 1] ?? null;
    };
    return {
      user: said("user") ?? "",
      options: said("options"),
      minor: code & 0xffff,
    };
  }
  throw new ClientProtocolError("The client sent too many encryption requests");
}

async function checkPassword(
  connection: ClientConnection,
  name: string,
  users: ReadonlyMap<string, BridgeUser>,
): Promise<Principal | null> {
  const user = users.get(name) ?? null;
  const encoder = new TextEncoder();
  await write(
    connection,
    encodeAuthentication(SASL.begin, encoder.encode(`${MECHANISM}\0\0`)),
  );
  const initial = await readPassword(connection);
  if (initial === null) return null;
  const end = initial.indexOf(0);
  const mechanism = new TextDecoder().decode(initial.subarray(0, end));
  if (end < 0 || mechanism !== MECHANISM) return null;
  const clientFirst = new TextDecoder().decode(initial.subarray(end + 5));
  const exchange = beginScram(user?.keys ?? decoyKeys(name), clientFirst);
  if (exchange === null) return null;
  await write(
    connection,
    encodeAuthentication(SASL.go_on, encoder.encode(exchange.serverFirst)),
  );
  const final = await readPassword(connection);
  if (final === null) return null;
  const serverFinal = exchange.finish(new TextDecoder().decode(final));
  if (serverFinal === null || user === null) return null;
  await write(
    connection,
    encodeAuthentication(SASL.end, encoder.encode(serverFinal)),
  );
  return user.principal;
}

async function readPassword(
  connection: ClientConnection,
): Promise<Uint8Array | null> {
  const message = await connection.next({
    maxBytes: MAX_PASSWORD_BYTES,
    timeoutMs: AUTH_TIMEOUT_MS,
  });
  return message?.type === "p" ? message.body : null;
}

/** The SCRAM verifier of a password (RFC 5802 §3). */
interface ScramKeys {
  readonly salt: Uint8Array;
  readonly storedKey: Uint8Array;
  readonly serverKey: Uint8Array;
}

function hmac(key: Uint8Array, text: string): Uint8Array {
  return createHmac("sha256", key).update(text).digest();
}

/** Derives the SCRAM verifier of a password. */
export function scramKeys(password: string): ScramKeys {
  const salt = new Uint8Array(randomBytes(SALT_BYTES));
  const salted = pbkdf2Sync(
    password.normalize("NFKC"),
    salt,
    ITERATIONS,
    32,
    "sha256",
  );
  const clientKey = hmac(salted, "Client Key");
  const storedKey = createHash("sha256").update(clientKey).digest();
  return { salt, storedKey, serverKey: hmac(salted, "Server Key") };
}

/**
 * Makes mock keys for an unknown user. The salt is stable, like a real user's, and no password matches. PBKDF2 is
 * skipped, because any client can send any name.
 */
export function decoyKeys(user: string): ScramKeys {
  return {
    salt: hmac(DECOY_SECRET, user).subarray(0, SALT_BYTES),
    storedKey: new Uint8Array(randomBytes(32)),
    serverKey: new Uint8Array(randomBytes(32)),
  };
}

/** A SCRAM exchange of two round trips. */
interface ScramExchange {
  /** The server-first-message. */
  readonly serverFirst: string;
  /** Verifies the client-final-message. Returns the server-final-message; null if the proof is wrong. */
  finish(clientFinal: string): string | null;
}

/**
 * Begins an exchange of SCRAM-SHA-256 without channel binding (RFC 7677).
 *
 * @param keys The user's keys, or {@linkcode decoyKeys} for an unknown user, so that both cases look alike.
 * @param clientFirst The client-first-message.
 * @returns The exchange; null if that message is malformed.
 */
export function beginScram(
  keys: ScramKeys,
  clientFirst: string,
): ScramExchange | null {
  const match = /^([ny]),(?:a=[^,]*)?,(n=[^,]*,r=([\x21-\x2b\x2d-\x7e]+))$/
    .exec(clientFirst);
  if (!match) return null;
  const [, flag = "n", bare = "", clientNonce = ""] = match;
  const gs2 = clientFirst.slice(0, clientFirst.length - bare.length);
  const nonce = clientNonce + randomBytes(NONCE_BYTES).toString("base64");
  const serverFirst = `r=${nonce},s=${
    Buffer.from(keys.salt).toString("base64")
  },i=${ITERATIONS}`;
  const binding = Buffer.from(gs2).toString("base64");
  return {
    serverFirst,
    finish(clientFinal): string | null {
      const parts = /^(c=([^,]*),r=([^,]*)),p=([A-Za-z0-9+/=]+)$/.exec(
        clientFinal,
      );
      const [, without = "", given, again, proof = ""] = parts ?? [];
      const fits = flag !== "" && given === binding && again === nonce;
      const message = `${bare},${serverFirst},${without}`;
      const isRight = proves(keys, message, Buffer.from(proof, "base64"));
      if (!fits || !isRight) return null;
      const signature = Buffer.from(hmac(keys.serverKey, message));
      return `v=${signature.toString("base64")}`;
    },
  };
}

function proves(
  { storedKey }: ScramKeys,
  message: string,
  proof: Uint8Array,
): boolean {
  const signature = hmac(storedKey, message);
  if (proof.length !== signature.length) return false;
  const clientKey = proof.map((byte, i) => byte ^ (signature[i] ?? 0));
  const hashed = createHash("sha256").update(clientKey).digest();
  return timingSafeEqual(hashed, storedKey);
}
