/**
 * The listener of the bridge, through which pgraft's SQL functions call this process. They connect with libpq, so it is
 * a Unix socket with PostgreSQL's naming, beside PostgreSQL's own. session.ts serves each connection.
 *
 * @module
 */
import { join } from "node:path";
import { messageOf, nullIfMissing, pause, Scope, systemClock, withTimeout } from "../../base/mod.ts";
import { errorResponse } from "../../pg/protocol/mod.ts";
import { bridgePort } from "../../pg/sql/mod.ts";
import { logAtDebug, logger } from "../platform/observe/logger.ts";
import { ClientConnection, ClientProtocolError } from "./client_connection.ts";
import { MAX_CONNECTIONS } from "./functions/context.ts";
import type { SessionOptions } from "./run_query.ts";
import { serveSession } from "./session.ts";

const LOG = logger("bridge");
/** How long a stop waits for responses in flight. */
const DRAIN_TIMEOUT_MS = 500;
const REFUSE_TIMEOUT_MS = 100;
const ACCEPT_RETRY_MS = 100;

/** A socket in a directory that only PostgreSQL's OS user can enter. */
interface BridgeSocket {
  readonly directory: string;
  /** PostgreSQL's own port. */
  readonly port: number;
}

/** Starts the bridge: the socket that serves the extension's calls over PostgreSQL's protocol. */
export async function startBridge(
  { directory, port }: BridgeSocket,
  options: SessionOptions,
  scope: Scope,
): Promise<void> {
  const path = join(directory, `.s.PGSQL.${bridgePort(port)}`);
  // Remove a stale socket of a previous agent. The directory is private.
  await nullIfMissing(Deno.remove(path));
  const listener = Deno.listen({ transport: "unix", path });
  await Deno.chmod(path, 0o600);
  scope.onAbort(() => listener.close());
  scope.spawn(async (signal) => {
    await acceptClients(listener, options, signal);
    await Deno.remove(path).catch(logAtDebug("Could not remove the SQL listener's socket"));
  });
}

/** Serves the clients of a listener until the signal aborts, and then closes their connections after a short wait. */
async function acceptClients(
  listener: Deno.Listener<Deno.Conn>,
  options: SessionOptions,
  signal: AbortSignal,
): Promise<void> {
  const connections = new Set<ClientConnection>();
  await using sessions = new Scope();

  while (!signal.aborted) {
    // accept() fails when the listener is closed, and while the process is out of file descriptors. Only the
    // signal ends this loop.
    const conn = await listener.accept().catch(logAtDebug("The SQL listener could not accept a connection"));
    if (!conn) {
      await pause(systemClock(), ACCEPT_RETRY_MS, signal);
      continue;
    }

    const connection = new ClientConnection(conn);
    const isFull = options.context.counts.connections >= MAX_CONNECTIONS;
    connections.add(connection);
    sessions.spawn(async () => {
      if (isFull) await refuse(connection);
      else await serve(connection, options);
      connection.close();
      connections.delete(connection);
    });
  }

  await withTimeout(sessions.close(), { clock: systemClock(), timeoutMs: DRAIN_TIMEOUT_MS });
  for (const connection of connections) connection.close();
}

/** Serves and counts one client. It never rejects, so the caller always closes the connection. */
async function serve(connection: ClientConnection, options: SessionOptions): Promise<void> {
  const { counts } = options.context;
  counts.connections += 1;
  try {
    await serveSession(connection, options);
  } catch (error) {
    // Disconnects are normal. Log only protocol errors and timeouts.
    if (error instanceof ClientProtocolError) {
      LOG.info("sql_client_disconnected", "SQL listener disconnected a client", { reason: messageOf(error) });
    }
  } finally {
    counts.connections -= 1;
  }
}

/** Sends PostgreSQL's `too_many_connections` error. It never rejects. */
function refuse(connection: ClientConnection): Promise<void> {
  return connection.write(
    errorResponse({
      severity: "FATAL",
      sqlState: "53300",
      message: `Too many concurrent pgraft function calls (limit ${MAX_CONNECTIONS})`,
      hint: "Nothing was changed. Try again.",
    }),
    REFUSE_TIMEOUT_MS,
  ).catch(logAtDebug("Could not send an error to a rejected SQL client"));
}
