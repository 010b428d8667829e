import { assertEquals, assertStringIncludes } from "@std/assert";
import * as v from "valibot";
import { CLUSTER_RESPONSE } from "../../server/status/schemas.ts";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { printProgress } from "./progress.ts";

Deno.test("progress is printed before any node responds, and then with each node's state", async () => {
  const body = { has_quorum: true, members: [{ id: 1, state: "running" }, { id: 2, state: "stopped" }] };
  const views = [null, v.parse(CLUSTER_RESPONSE, sampleOf(CLUSTER_RESPONSE, body))];
  const lines: string[] = [];
  const printedAll = Promise.withResolvers<void>();

  function printLine(line: string): Promise<void> {
    if (lines.push(line) === views.length) printedAll.resolve();
    return Promise.resolve();
  }
  {
    await using _progress = printProgress({ view: () => Promise.resolve(views[lines.length] ?? null) }, printLine, 0);
    await printedAll.promise;
  }
  assertEquals(lines.length, 2);

  const [_beforeResponse, withStates = ""] = lines;
  assertStringIncludes(withStates, "node1 running, node2 stopped");
});
