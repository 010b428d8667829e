import { assert, assertEquals } from "@std/assert";
import { openSocketPath } from "./socket_path.ts";

Deno.test("a socket whose path is too long for the kernel can be listened on and connected to", async () => {
  const root = await Deno.makeTempDir({ prefix: "pgraft-socket-" });
  try {
    const directory = `${root}/${"long".repeat(40)}`;
    await Deno.mkdir(directory);
    const path = `${directory}/a.sock`;
    using own = openSocketPath(path);
    using listener = Deno.listen({ transport: "unix", path: own.path });
    assert((await Deno.lstat(path)).isSocket);
    using other = openSocketPath(path);
    using near = await Deno.connect({ transport: "unix", path: other.path });
    using far = await listener.accept();
    await near.write(new Uint8Array([7]));
    const got = new Uint8Array(1);
    await far.read(got);
    assertEquals(got[0], 7);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});
