/**
 * A tunnel is a Unix socket on one node that leads to PostgreSQL on another, through the nodes' own connection. Here
 * it leads from node 1 to node 2, and a plain listener stands in for PostgreSQL.
 *
 * @module
 */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { present, Scope, systemClock, writeAll } from "../../../base/mod.ts";
import { socketIn } from "../../../pg/instance/mod.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import type { TunnelFrames } from "./frames.ts";
import { SqlTunnels } from "./tunnels.ts";

const PORT = 5432;
/** A SQLSTATE. */
const CONNECTION_FAILURE = "08006";

interface Tunnel {
  /** Connects to the tunnel's socket on node 1. */
  connect(): Promise<Deno.UnixConn>;
  /** Starts listening on PostgreSQL's socket on node 2. */
  startServer(): Deno.UnixListener;
}

/** Opens a tunnel between two fake nodes, until the scope is closed. */
async function openTunnel(scope: Scope): Promise<Tunnel> {
  const root = await Deno.makeTempDir();
  scope.defer(() => Deno.remove(root, { recursive: true }));

  // A node receives bytes by downloading them from its peer. Each adds its handler here, node 1 first.
  const downloads: ((name: string) => Promise<TunnelFrames | null>)[] = [];
  async function* download(peer: { id: number }, name: string): AsyncGenerator<Uint8Array> {
    yield* present(await downloads[peer.id - 1]?.(name), "the download");
  }
  function startNode({ id, peerId }: { id: number; peerId: number }): SqlTunnels {
    const node = {
      id,
      clock: systemClock(),
      signal: scope.signal,
      background: scope,
      config: { postgresql: { listen: { port: PORT } } },
      otherMembers: () => [{ id: peerId }],
      peers: { downloads, download },
    };
    Deno.mkdirSync(join(root, `node${id}`));
    return new SqlTunnels(node as unknown as LocalNode, join(root, `node${id}`));
  }

  const node1 = startNode({ id: 1, peerId: 2 });
  startNode({ id: 2, peerId: 1 });
  const { directory, port } = await node1.socketOf(2);
  return {
    connect: () => Deno.connect({ transport: "unix", path: socketIn(directory, port) }),
    startServer: () => Deno.listen({ transport: "unix", path: socketIn(join(root, "node2"), PORT) }),
  };
}

function readToEnd(conn: Deno.Conn): Promise<Uint8Array> {
  return new Response(conn.readable).bytes();
}

async function readByte(conn: Deno.Conn): Promise<number | undefined> {
  const buffer = new Uint8Array(1);
  await conn.read(buffer);
  return buffer[0];
}

Deno.test("a tunnel reports connection_failure if the server is down", async () => {
  await using scope = new Scope();
  const tunnel = await openTunnel(scope);

  // Nothing listens on node 2, since startServer() was not called.
  using client = await tunnel.connect();
  const response = new TextDecoder().decode(await readToEnd(client));

  // Field C of an ErrorResponse is the SQLSTATE.
  assertStringIncludes(response, `\0C${CONNECTION_FAILURE}\0`);
});

Deno.test("a tunnel carries a client's bytes to a server that was down before", async () => {
  await using scope = new Scope();
  const tunnel = await openTunnel(scope);
  using refused = await tunnel.connect();
  await readToEnd(refused);
  using listener = tunnel.startServer();

  using client = await tunnel.connect();
  using server = await listener.accept();
  await writeAll(client, Uint8Array.of(7));

  assertEquals(await readByte(server), 7);
});

Deno.test("a tunnel carries a response of several frames to the client intact", async () => {
  await using scope = new Scope();
  const tunnel = await openTunnel(scope);
  using listener = tunnel.startServer();
  using client = await tunnel.connect();
  using server = await listener.accept();
  // A frame has less than 64 KB. The pattern's period is a prime, so that swapped frames would show.
  const response = Uint8Array.from({ length: 200_000 }, (_, index) => index % 251);

  const received = readToEnd(client);
  await writeAll(server, response);
  await server.closeWrite();

  assertEquals(await received, response);
});
