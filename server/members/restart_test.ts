import { assertEquals } from "@std/assert";
import type { LogIdentity } from "../../raft/mod.ts";
import { idleNode, runOn } from "../../tests/kits/server/node_kit.ts";

Deno.test("a restarted member stays in the stage starting until Raft has read its log", async () => {
  const directory = await Deno.makeTempDir();
  const node = await idleNode([`--node-data-dir=${directory}`]);
  const identity = { clusterId: "test", incarnation: 1 } as LogIdentity;
  // This fake Raft server finds an existing log, but never starts to apply it.
  const { members } = runOn(node, { initialize: () => Promise.resolve({ identity, isEmpty: false }) });
  members.listen = () => Promise.resolve();

  try {
    await node.membership.open();
    assertEquals(node.local.stage, "starting");
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});
