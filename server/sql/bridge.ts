import { join } from "node:path";
import { formatHostPort, type HostPort } from "../../base/mod.ts";
import { bridgePort } from "../../pg/sql/mod.ts";
import { type AuditLog, logger } from "../observe/mod.ts";
import type { BridgeUser } from "./authentication.ts";
import type { BridgeContext } from "./context.ts";
import { acceptClients, type BridgeListener } from "./listener.ts";

const LOG = logger("bridge");

/** Options of {@linkcode startBridge}. */
export interface BridgeOptions {
  readonly context: BridgeContext;
  /** The audit log for calls that change state. */
  readonly audit: AuditLog;
  readonly traces: () => boolean;
  /** The socket; null without a PostgreSQL. */
  readonly socket: BridgeSocket | null;
  /** TCP; null for none. */
  readonly tcp: {
    readonly listen: HostPort;
    readonly users: ReadonlyMap<string, BridgeUser>;
  } | null;
}

/** A socket in a directory that only PostgreSQL's OS user can enter. */
export interface BridgeSocket {
  readonly directory: string;
  /** PostgreSQL's own port. */
  readonly port: number;
}

/**
 * Starts the bridge: the listeners that serve pgraft's SQL functions over PostgreSQL's protocol.
 *
 * @param options The addresses and the node.
 * @returns A handle that stops the listeners.
 */
export async function startBridge(
  { context, audit, traces, socket, tcp }: BridgeOptions,
): Promise<BridgeListener> {
  const listeners: BridgeListener[] = [];
  const shared = { context, audit, traces };
  if (socket) {
    const listener = await listenAt(socket);
    const guard = { kind: "trusted" } as const;
    listeners.push(acceptClients(listener, { ...shared, guard }));
  }
  if (tcp) {
    const { host: hostname, port } = tcp.listen;
    const listener = Deno.listen({ hostname, port });
    const guard = { kind: "scram", users: tcp.users } as const;
    listeners.push(acceptClients(listener, { ...shared, guard }));
    LOG.info("The bridge listens", { address: formatHostPort(tcp.listen) });
  }
  return {
    async stop(): Promise<void> {
      await Promise.all(listeners.map((one) => one.stop()));
      if (socket) await Deno.remove(pathOf(socket)).catch(() => {});
    },
  };
}

function pathOf({ directory, port }: BridgeSocket): string {
  return join(directory, `.s.PGSQL.${bridgePort(port)}`);
}

async function listenAt(
  socket: BridgeSocket,
): Promise<Deno.Listener<Deno.UnixConn>> {
  const path = pathOf(socket);
  // Remove a stale socket of a previous agent. The directory is private.
  await Deno.remove(path).catch(() => {});
  const listener = Deno.listen({ transport: "unix", path });
  await Deno.chmod(path, 0o600);
  return listener;
}
