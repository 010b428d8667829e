// `idleNode()` builds a node that opens no port, and `runOn()` gives it a fake Raft server.

import { assertEquals } from "@std/assert";
import type { LogIdentity } from "../../raft/mod.ts";
import { idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import type { Node } from "../node.ts";

/** A node whose fake Raft server finds an existing log, but never starts to apply it. It opens no port. */
async function nodeWithUnappliedLog(directory: string): Promise<Node> {
  const node = await idleNode([`--node-data-dir=${directory}`]);
  const identity = { clusterId: "test", incarnation: 1 } as LogIdentity;
  const { members } = runOn(node, { initialize: () => Promise.resolve({ identity, isEmpty: false }) });
  members.listen = () => Promise.resolve();
  return node;
}

Deno.test('a restarted member stays in the stage "starting" until Raft has read its log', async () => {
  await using cleanup = new AsyncDisposableStack();
  const directory = cleanup.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const node = await nodeWithUnappliedLog(directory);

  await node.membership.open();

  assertEquals(node.local.stage, "starting");
});
