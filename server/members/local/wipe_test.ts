// `refuseWipedNode()` throws if a node's data directory has been wiped, or if it cannot tell.

import { assertRejects } from "@std/assert";
import { join } from "node:path";
import { refuseWipedNode } from "./wipe.ts";

/** Runs a test with the path of a data directory that does not exist yet. */
async function withUnusedPath(run: (path: string) => Promise<void>): Promise<void> {
  const root = await Deno.makeTempDir();
  try {
    await run(join(root, "node"));
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

Deno.test("refuseWipedNode() accepts a directory that does not exist yet", () =>
  withUnusedPath(async (path) => {
    await refuseWipedNode(path);
  }));

Deno.test("refuseWipedNode() fails if it cannot check whether the node was wiped", () =>
  withUnusedPath(async (path) => {
    // A symlink loop makes the check fail even for root, unlike a missing permission.
    await Deno.symlink(path, path);

    await assertRejects(() => refuseWipedNode(path), Deno.errors.FilesystemLoop);
  }));
