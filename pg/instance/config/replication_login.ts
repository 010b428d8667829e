/**
 * How this node's walreceiver, pg_basebackup and pg_rewind log in to another node. Connection strings are visible in
 * settings and process lists, so they name a password file instead of containing the password.
 *
 * @module
 */
import { isIP } from "node:net";
import { join } from "node:path";
import { type HostPort, PEER_ADDRESSES } from "../../../base/mod.ts";
import { SLOT_SYNC_MAJOR, streamTimeoutMs } from "../../cluster/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { replaceIfChanged } from "../host/disk.ts";
import { tlsPaths } from "./certificates.ts";
import { conninfo } from "./syntax.ts";

/** The network timeout of a clone or rewind. */
const TOOL_TIMEOUT_MS = 10_000;

/** The login that a member uses to stream, clone and rewind. */
export interface ReplicationLogin {
  /** The member's own role. */
  readonly replicationUser: string;
  /** Goes into the password file and nowhere else. */
  readonly replicationPassword: string;
}

/** Another node's PostgreSQL. */
export interface ResolvedServer extends HostPort {
  /** The IP addresses of `host`; by default the last known ones. If there are none, libpq resolves the name. */
  readonly addresses?: readonly string[];
}

/** A standby's connection to its upstream. */
export interface UpstreamConnection extends ResolvedServer {
  /** This standby's name in `synchronous_standby_names`. */
  readonly applicationName: string;
  /** This standby's slot on the upstream. */
  readonly slotName: string;
}

interface ReplicationClient {
  readonly user: string;
  readonly applicationName: string;
  readonly timeoutMs?: number;
}

/**
 * The libpq parameters with which this node connects to another one. Call {@linkcode writePassFile} before using them.
 */
export function libpqParameters(
  data: DataDir,
  server: ResolvedServer,
  { user, applicationName, timeoutMs = TOOL_TIMEOUT_MS }: ReplicationClient,
): Record<string, string> {
  const { options } = data;
  const { host, port, addresses = PEER_ADDRESSES.lastKnown(host) } = server;

  // With hostaddr, libpq uses the name only for the certificate and the password file. It is set even while DNS works,
  // because a walreceiver that hangs in a lookup would delay the next failover. Both lists must have the same length.
  const target = addresses.length > 0
    ? { host: addresses.map(() => host).join(), hostaddr: addresses.join() }
    : { host };
  const parts: Record<string, string> = {
    ...target,
    port: String(port),
    user,
    passfile: passFileOf(data),
    application_name: applicationName,
    connect_timeout: "2",
    keepalives_idle: "2",
    keepalives_interval: "1",
    // On Linux this also limits the unanswered keepalives.
    tcp_user_timeout: String(timeoutMs),
  };
  if (options.tls) {
    // libpq 14 can't match an IP address with a certificate. Channel binding still proves that the server has the
    // password.
    const canVerifyHost = options.binaries.major >= 15 || isIP(host) === 0;
    parts.sslmode = canVerifyHost ? "verify-full" : "verify-ca";
    parts.channel_binding = "require";
    parts.sslrootcert = tlsPaths(options).ca;
  }
  return parts;
}

/** The value of a standby's `primary_conninfo`. */
export function primaryConninfo(
  data: DataDir,
  upstream: UpstreamConnection,
  user: string,
  failoverTimeoutMs: number,
): string {
  const timeoutMs = streamTimeoutMs(failoverTimeoutMs);
  const parts = libpqParameters(data, upstream, { user, applicationName: upstream.applicationName, timeoutMs });
  // The walsender of a broken connection must exit soon, because it holds the standby's slot. This is set per
  // connection, so that logical replication keeps the server's timeouts.
  parts.options = `-c wal_sender_timeout=${2 * timeoutMs} -c tcp_user_timeout=${timeoutMs}`;
  // Only the slot sync worker uses `dbname`. It is always set, because changing it would restart the stream.
  if (data.options.binaries.major >= SLOT_SYNC_MAJOR) parts.dbname = "postgres";
  return conninfo(parts);
}

/**
 * Writes the password file, and returns whether it changed. The entry matches only `server`, and null empties the file.
 * A walreceiver that starts with outdated settings therefore cannot log in to its former upstream and confirm commits
 * there during a failover.
 */
export async function writePassFile(
  data: DataDir,
  { replicationUser, replicationPassword }: ReplicationLogin,
  server: HostPort | null,
): Promise<boolean> {
  if (server === null) return await replaceIfChanged(passFileOf(data), "");

  const fields = [server.host, String(server.port), "*", replicationUser, replicationPassword];
  const line = fields.map((field) => field.replaceAll(/([\\:])/g, "\\$1")).join(":");
  return await replaceIfChanged(passFileOf(data), `${line}\n`);
}

function passFileOf({ runDir }: DataDir): string {
  return join(runDir, "passfile");
}
