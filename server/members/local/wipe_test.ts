import { assertRejects } from "@std/assert";
import { join } from "node:path";
import { refuseWipedNode } from "./wipe.ts";

Deno.test("a node does not start if it cannot check whether it was wiped", async () => {
  const root = await Deno.makeTempDir();
  try {
    const directory = join(root, "node");
    await refuseWipedNode(directory);

    // Unlike a missing permission, a loop also makes the check fail for root.
    await Deno.symlink(directory, directory);
    await assertRejects(() => refuseWipedNode(directory), Deno.errors.FilesystemLoop);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});
