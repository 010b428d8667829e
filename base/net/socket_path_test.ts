import { assert, assertEquals } from "@std/assert";
import { openSocketPath } from "./socket_path.ts";

Deno.test("a socket whose path is too long for the kernel can be listened on and connected to", async () => {
  const root = await Deno.makeTempDir({ prefix: "pgraft-socket-" });
  try {
    const directory = `${root}/${"long".repeat(40)}`;

    await Deno.mkdir(directory);
    const path = `${directory}/a.sock`;
    using listenPath = openSocketPath(path);
    using listener = Deno.listen({ transport: "unix", path: listenPath.path });
    assert((await Deno.lstat(path)).isSocket);

    using connectPath = openSocketPath(path);
    using client = await Deno.connect({ transport: "unix", path: connectPath.path });
    using server = await listener.accept();
    await client.write(new Uint8Array([7]));
    const received = new Uint8Array(1);
    await server.read(received);
    assertEquals(received[0], 7);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});
