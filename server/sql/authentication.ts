import { type Line, LineError } from "./client_connection.ts";
import type { Asker } from "./execute_statement.ts";
import {
  authentication,
  CANCEL_REQUEST,
  errorResponse,
  GSS_REQUEST,
  joined,
  negotiateVersion,
  notification,
  parameterStatus,
  PROTOCOL,
  readyForQuery,
  SSL_REQUEST,
} from "./messages.ts";
import { beginScram, decoyKeys, type ScramKeys } from "./scram.ts";

/** How clients authenticate. */
export type Guard =
  /** Trust: only PostgreSQL's OS user can open the socket. */
  | { readonly kind: "trusted" }
  /** A password, checked with SCRAM. */
  | { readonly kind: "scram"; readonly users: ReadonlyMap<string, BridgeUser> };

/** A user that may connect over TCP. */
export interface BridgeUser {
  readonly keys: ScramKeys;
  readonly asker: Exclude<Asker, "extension">;
}

/** The timeout for each message during authentication. */
const ENTRANCE_TIMEOUT_MS = 5000;
/** PostgreSQL's limit for a startup message. */
const MAX_FIRST_BYTES = 10_000;
/** The extension's startup message may contain a call. */
const MAX_FIRST_WITH_CALL_BYTES = 65_536;
const MAX_PASSWORD_BYTES = 4096;
/** A client asks for TLS and for GSSAPI, once each. */
const MAX_REFUSALS = 2;

const SASL = { begin: 10, go_on: 11, end: 12 } as const;
const MECHANISM = "SCRAM-SHA-256";

/** A client that passed authentication. */
export interface Entered {
  readonly asker: Asker;
  /** The call in the extension's startup message, in statement syntax; null if there is none. */
  readonly call: string | null;
}

/**
 * Reads the startup message and authenticates the client. Call {@linkcode welcome} next.
 *
 * @param line The client.
 * @param guard The authentication method.
 * @returns The client; null if it failed to authenticate or disconnected.
 * @throws {LineError} If the client violates the protocol.
 */
export async function letIn(
  line: Line,
  guard: Guard,
): Promise<Entered | null> {
  const isTrusted = guard.kind === "trusted";
  const first = await readFirst(
    line,
    isTrusted ? MAX_FIRST_WITH_CALL_BYTES : MAX_FIRST_BYTES,
  );
  if (first === null) return null;
  const { user, options, minor } = first;
  if (minor !== 0) await write(line, negotiateVersion());
  if (isTrusted) return { asker: "extension", call: options };
  const asker = await checkPassword(line, user, guard.users);
  if (asker !== null) return { asker, call: null };
  await write(
    line,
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
 * @param line The client.
 * @param version The pgraft version for `server_version`.
 * @param answer The result of the call in the startup message; null if there was none.
 */
export async function welcome(
  line: Line,
  version: string,
  answer: string | null,
): Promise<void> {
  await write(
    line,
    joined([
      authentication(0),
      parameterStatus("server_version", `15.0 (pgraft ${version})`),
      parameterStatus("server_encoding", "UTF8"),
      parameterStatus("client_encoding", "UTF8"),
      parameterStatus("DateStyle", "ISO, MDY"),
      parameterStatus("integer_datetimes", "on"),
      parameterStatus("standard_conforming_strings", "on"),
      ...answer === null ? [] : [notification("answer", answer)],
      readyForQuery(),
    ]),
  );
}

async function write(line: Line, bytes: Uint8Array): Promise<void> {
  await line.write(bytes, ENTRANCE_TIMEOUT_MS);
}

/** The fields of a startup message. */
interface First {
  readonly user: string;
  readonly options: string | null;
  readonly minor: number;
}

async function readFirst(line: Line, maxBytes: number): Promise<First | null> {
  for (let refusals = 0; refusals <= MAX_REFUSALS; refusals++) {
    const message = await line.next({
      isFirst: true,
      maxBytes,
      timeoutMs: ENTRANCE_TIMEOUT_MS,
    });
    if (message === null || message.body.length < 4) return null;
    const { body } = message;
    const code = new DataView(body.buffer, body.byteOffset).getUint32(0);
    if (code === CANCEL_REQUEST) return null;
    if (code === SSL_REQUEST || code === GSS_REQUEST) {
      await write(line, new TextEncoder().encode("N"));
      continue;
    }
    if (code >>> 16 !== PROTOCOL >>> 16) {
      throw new LineError("The client speaks another protocol");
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
  throw new LineError("The client sent too many encryption requests");
}

async function checkPassword(
  line: Line,
  name: string,
  users: ReadonlyMap<string, BridgeUser>,
): Promise<Asker | null> {
  const user = users.get(name) ?? null;
  const encoder = new TextEncoder();
  await write(
    line,
    authentication(SASL.begin, encoder.encode(`${MECHANISM}\0\0`)),
  );
  const initial = await readPassword(line);
  if (initial === null) return null;
  const end = initial.indexOf(0);
  const mechanism = new TextDecoder().decode(initial.subarray(0, end));
  if (end < 0 || mechanism !== MECHANISM) return null;
  const clientFirst = new TextDecoder().decode(initial.subarray(end + 5));
  const exchange = beginScram(user?.keys ?? decoyKeys(name), clientFirst);
  if (exchange === null) return null;
  await write(
    line,
    authentication(SASL.go_on, encoder.encode(exchange.serverFirst)),
  );
  const final = await readPassword(line);
  if (final === null) return null;
  const serverFinal = exchange.finish(new TextDecoder().decode(final));
  if (serverFinal === null || user === null) return null;
  await write(line, authentication(SASL.end, encoder.encode(serverFinal)));
  return user.asker;
}

async function readPassword(line: Line): Promise<Uint8Array | null> {
  const message = await line.next({
    maxBytes: MAX_PASSWORD_BYTES,
    timeoutMs: ENTRANCE_TIMEOUT_MS,
  });
  return message?.type === "p" ? message.body : null;
}
