// Linux limits the path of a Unix socket to 107 bytes. `openSocketPath()` provides a short alias for a longer one.

import { assert, assertEquals } from "@std/assert";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { openSocketPath } from "./socket_path.ts";

/** Creates a directory with a name of 160 bytes, and returns the path for a socket in it. */
async function createLongPath(root: string): Promise<string> {
  const directory = `${root}/${"x".repeat(160)}`;
  await Deno.mkdir(directory);
  return `${directory}/a.sock`;
}

Deno.test("openSocketPath() lets a server create its socket at a long path", () =>
  withTempDirectory(async (root) => {
    const longPath = await createLongPath(root);

    using alias = openSocketPath(longPath);
    using _listener = Deno.listen({ transport: "unix", path: alias.path });

    const file = await Deno.lstat(longPath);
    assert(file.isSocket);
  }));

Deno.test("openSocketPath() lets a client reach a socket at a long path", () =>
  withTempDirectory(async (root) => {
    const longPath = await createLongPath(root);
    using serverAlias = openSocketPath(longPath);
    using listener = Deno.listen({ transport: "unix", path: serverAlias.path });
    const sent = Uint8Array.of(7);

    using clientAlias = openSocketPath(longPath);
    using client = await Deno.connect({ transport: "unix", path: clientAlias.path });
    await client.write(sent);

    using server = await listener.accept();
    const received = new Uint8Array(sent.length);
    await server.read(received);
    assertEquals(received, sent);
  }));
