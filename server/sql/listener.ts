import {
  messageOf,
  openFileLimit,
  pause,
  shareFiles,
  systemClock,
  withTimeout,
} from "../../base/mod.ts";
import { errorResponse } from "../../pg/protocol/mod.ts";
import { NOT_ADMITTED_HINT } from "../../pg/sql/mod.ts";
import { logger } from "../observe/mod.ts";
import {
  type ClientConnection,
  ClientProtocolError,
  createClientConnection,
} from "./client_connection.ts";
import { serveSession, type SessionOptions } from "./session.ts";

/** How many clients are served at once, on the socket and over TCP together. */
export const MAX_CONNECTIONS: number = shareFiles(openFileLimit()).bridge;
/** How long a stop waits for responses in flight. */
const DRAIN_TIMEOUT_MS = 500;
const REFUSE_TIMEOUT_MS = 100;
const ACCEPT_RETRY_MS = 100;

const LOG = logger("bridge");

/** A running SQL listener. */
export interface BridgeListener {
  /** Stops accepting, and closes open connections after a short wait. */
  stop(): Promise<void>;
}

/**
 * Accepts and serves the clients of a listener.
 *
 * @param listener The listening socket, which `stop` closes.
 * @param options The session options.
 */
export function acceptClients(
  listener: Deno.Listener<Deno.Conn>,
  options: Omit<SessionOptions, "from">,
): BridgeListener {
  const clients = new Map<ClientConnection, Promise<void>>();
  let isStopping = false;

  async function serve(
    connection: ClientConnection,
    from: string,
  ): Promise<void> {
    const { connections } = options.context;
    connections.now += 1;
    try {
      await serveSession(connection, { ...options, from });
    } catch (error) {
      // Disconnects are normal. Log only protocol errors and timeouts.
      if (error instanceof ClientProtocolError) {
        LOG.info("The SQL listener disconnected a client", {
          reason: messageOf(error),
        });
      }
    } finally {
      connections.now -= 1;
      connection.close();
      clients.delete(connection);
    }
  }

  const accepting = (async () => {
    while (!isStopping) {
      // It fails when the listener is closed, and while the process is out of files.
      const conn = await listener.accept().catch(() => null);
      if (conn === null) {
        if (!isStopping) await pause(systemClock(), ACCEPT_RETRY_MS);
        continue;
      }
      if ("setNoDelay" in conn) (conn as Deno.TcpConn).setNoDelay(true);
      const connection = createClientConnection(conn);
      const isFull = options.context.connections.now >= MAX_CONNECTIONS;
      clients.set(
        connection,
        isFull
          ? refuse(connection, clients)
          : serve(connection, addressOf(conn)),
      );
    }
  })().catch((error) => {
    if (!isStopping) {
      LOG.error("The SQL listener stopped accepting connections", {
        reason: messageOf(error),
      });
    }
  });

  return {
    async stop(): Promise<void> {
      isStopping = true;
      listener.close();
      await accepting;
      const left = [...clients.values()];
      const limits = { clock: systemClock(), timeoutMs: DRAIN_TIMEOUT_MS };
      await withTimeout(Promise.all(left), limits);
      for (const connection of clients.keys()) connection.close();
      await Promise.all(left);
    },
  };
}

/** The client's address. All clients of a Unix socket share one label. */
function addressOf({ remoteAddr }: Deno.Conn): string {
  return "hostname" in remoteAddr ? remoteAddr.hostname : "unix socket";
}

async function refuse(
  connection: ClientConnection,
  clients: Map<ClientConnection, Promise<void>>,
): Promise<void> {
  const fields = {
    severity: "FATAL",
    sqlState: "53300",
    message: `The bridge serves ${MAX_CONNECTIONS} clients already`,
    hint: `${NOT_ADMITTED_HINT}.`,
  } as const;
  await connection.write(errorResponse(fields), REFUSE_TIMEOUT_MS).catch(
    () => {},
  );
  connection.close();
  clients.delete(connection);
}
