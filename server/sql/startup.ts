/**
 * The startup phase of a connection to the bridge, the socket that pgraft's SQL functions call. It implements just
 * enough of PostgreSQL's protocol for libpq to consider itself logged in.
 *
 * @module
 */
import {
  CANCEL_REQUEST,
  encodeAuthentication,
  negotiateVersion,
  parameterStatus,
  PG_PROTOCOL_VERSION,
  rawIntegerAt,
  READY_FOR_QUERY,
} from "../../pg/protocol/mod.ts";
import { type ClientConnection, ClientProtocolError } from "./client_connection.ts";

/** The timeout for each message of the login. */
const LOGIN_TIMEOUT_MS = 5000;
/** PostgreSQL's own limit. */
const MAX_STARTUP_BYTES = 10_000;
/** The extension passes the digest of its call as the database name. */
const CALL_DIGEST = /\0database\0([0-9a-f]{64})\0/;

interface Login {
  /** The SHA-256 of the one call that the connection is for. The extension always gives it. */
  readonly callDigest: string | null;
}

/**
 * Logs a client in. Returns null if no startup message comes.
 *
 * Only PostgreSQL's OS user can open the socket, but any role can have PostgreSQL do so, with dblink, postgres_fdw or a
 * subscription. PostgreSQL closes such a connection after the login, unless it was asked for a password. So the bridge
 * must never ask for one, and nothing in the startup message may do more than restrict the connection.
 *
 * @throws {ClientProtocolError} If the client violates the protocol.
 */
export async function acceptLogin(connection: ClientConnection, version: string): Promise<Login | null> {
  const packet = await connection.next(MAX_STARTUP_BYTES, LOGIN_TIMEOUT_MS, { isStartup: true });
  const body = packet?.body ?? "";
  const code = rawIntegerAt(body);
  // The bridge issues no cancel keys, so a cancel request is dropped like a packet without a code.
  if (body.length < 4 || code === CANCEL_REQUEST) return null;
  // libpq never asks for encryption on a Unix socket.
  const isSameMajorVersion = code >>> 16 === PG_PROTOCOL_VERSION >>> 16;
  if (!isSameMajorVersion) throw new ClientProtocolError("Unsupported frontend protocol");
  // A client with a newer minor version is told to use ours.
  if (code !== PG_PROTOCOL_VERSION) await connection.write(negotiateVersion(), LOGIN_TIMEOUT_MS);

  await connection.write(
    [
      encodeAuthentication("ok"),
      parameterStatus("server_version", `15.0 (pgraft ${version})`),
      parameterStatus("server_encoding", "UTF8"),
      parameterStatus("client_encoding", "UTF8"),
      parameterStatus("DateStyle", "ISO, MDY"),
      parameterStatus("integer_datetimes", "on"),
      parameterStatus("standard_conforming_strings", "on"),
      READY_FOR_QUERY,
    ].join(""),
    LOGIN_TIMEOUT_MS,
  );
  return { callDigest: CALL_DIGEST.exec(body)?.[1] ?? null };
}
