import { assertEquals } from "@std/assert";
import { errorWithLogs } from "./cluster.ts";
import { LabNode } from "./node.ts";

Deno.test("errorWithLogs() puts the reason after the nodes' logs", async () => {
  await using cleanup = new AsyncDisposableStack();
  const root = cleanup.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const ports = { raft: 1, api: 2, postgres: 3, readWrite: 4, readOnly: 5 };
  const node = new LabNode(root, { id: 1, host: "127.0.0.1", ports, directory: root });

  await Deno.writeTextFile(node.logFile, "logged\n");
  const { message } = await errorWithLogs("reason", [node]);

  assertEquals(message.split("\n").slice(-3), ["logged", "", "reason"]);
});
