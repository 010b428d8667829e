/**
 * The end of a tunnel on the node whose PostgreSQL the operator wants to reach.
 *
 * @module
 */
import type { Scope } from "../../../base/mod.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import { downloadName, type TunnelId } from "./download_names.ts";
import { downloadInto, framesOf, type TunnelFrames } from "./frames.ts";

const LOG = logger("node");

/**
 * Connects a tunnel to the local PostgreSQL. Returns what the server sends, and feeds it the client's bytes in the
 * background. Returns null if PostgreSQL is unreachable, which fails the other node's download.
 */
export async function openServerEnd(
  node: LocalNode,
  scope: Scope,
  socketPath: string,
  tunnel: TunnelId,
): Promise<TunnelFrames | null> {
  const server = await Deno.connect({ transport: "unix", path: socketPath })
    .catch(logAtDebug("An SQL tunnel could not connect"));
  if (!server) return null;

  LOG.info("sql_tunnel_opened", "Opened an SQL tunnel for an operator on another node", { peer: tunnel.clientNode });
  scope.spawn(async () => {
    // However the download ends, PostgreSQL sees a client that has disconnected.
    using connection = server;
    await downloadInto(connection, node, tunnel.clientNode, downloadName("client", tunnel));
  });
  return framesOf(server, node.clock);
}
