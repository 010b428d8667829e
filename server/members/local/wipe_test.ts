import { assertRejects } from "@std/assert";
import { join } from "node:path";
import { refuseWipedNode } from "./wipe.ts";

Deno.test("refuseWipedNode() fails if it cannot check whether the node was wiped", async () => {
  const root = await Deno.makeTempDir();
  try {
    const directory = join(root, "node");
    // A directory that does not exist yet is fine.
    await refuseWipedNode(directory);

    // A symlink loop makes the check fail even for root, unlike a missing permission.
    await Deno.symlink(directory, directory);
    await assertRejects(() => refuseWipedNode(directory), Deno.errors.FilesystemLoop);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});
