import { assertEquals, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { present, Scope, systemClock, writeAll } from "../../../base/mod.ts";
import { socketIn } from "../../../pg/instance/mod.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import type { TunnelFrames } from "./frames.ts";
import { SqlTunnels } from "./tunnels.ts";

const PORT = 5432;

Deno.test("a tunnel reports a server that is down, and carries bytes both ways once it is up", async () => {
  await using scope = new Scope();
  const root = await Deno.makeTempDir();
  scope.defer(() => Deno.remove(root, { recursive: true }));

  // Two fake nodes, which reach each other through these handlers. They register in the order of their IDs.
  const downloads: ((name: string) => Promise<TunnelFrames | null>)[] = [];
  async function* download({ id }: { id: number }, name: string): AsyncGenerator<Uint8Array> {
    yield* present(await downloads[id - 1]?.(name), "the download");
  }
  const [tunnels] = [1, 2].map((id) => {
    const node = {
      id,
      clock: systemClock(),
      signal: scope.signal,
      background: scope,
      config: { postgresql: { listen: { port: PORT } } },
      otherMembers: () => [{ id: 3 - id }],
      peers: { downloads, download },
    };
    Deno.mkdirSync(join(root, `${id}`));
    return new SqlTunnels(node as unknown as LocalNode, join(root, `${id}`));
  });
  // Node 1 offers a local socket that leads to PostgreSQL on node 2.
  const { directory, port } = await present(tunnels, "node 1").socketOf(2);
  const connect = () => Deno.connect({ transport: "unix", path: socketIn(directory, port) });

  // Nothing listens on node 2 yet, so the client gets connection_failure (08006).
  using refused = await connect();
  assertStringIncludes(await new Response(refused.readable).text(), "\0C08006\0");

  // This listener stands in for PostgreSQL.
  using listener = Deno.listen({ transport: "unix", path: socketIn(join(root, "2"), PORT) });
  using client = await connect();
  using server = await listener.accept();
  await writeAll(client, Uint8Array.of(7));
  const request = new Uint8Array(1);
  await server.read(request);
  assertEquals(request[0], 7);

  const severalFrames = Uint8Array.from({ length: 200_000 }, (_, index) => index % 251);
  const received = new Response(client.readable).bytes();
  await writeAll(server, severalFrames);
  await server.closeWrite();
  assertEquals(await received, severalFrames);
});
