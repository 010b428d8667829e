import { assertMatch } from "@std/assert";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { errorWithLogs } from "./cluster.ts";
import { LabNode } from "./node.ts";

/** The node is never started, so any ports will do. */
const PORTS = { raft: 1, api: 2, postgres: 3, readWrite: 4, readOnly: 5 };

Deno.test("errorWithLogs() puts the reason last, after the nodes' logs", () =>
  withTempDirectory(async (root) => {
    const node = new LabNode(root, { id: 1, host: "127.0.0.1", ports: PORTS, directory: root });
    await Deno.writeTextFile(node.logFile, "a line of the log\n");

    const error = await errorWithLogs("the reason", [node]);

    assertMatch(error.message, /\na line of the log\n\nthe reason$/);
  }));
