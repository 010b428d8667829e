// `ctl raft log`, against a fake node whose entry N has the data "eN". To follow the log, ctl asks the node to wait for
// the next entry. If none arrives in time, the node responds with a 504.

import { assertEquals, assertStringIncludes } from "@std/assert";
import {
  clockOfRequests,
  fakeProblem,
  type FakeResponder,
  type RecordedRequest,
  runMain,
  startFakeNode,
} from "../../../tests/kits/cli/cli_kit.ts";
import { ctl } from "../../../tests/kits/cli/ctl_kit.ts";
import { EXIT } from "../../framework/failure.ts";

const timedOutWait = (): Response => fakeProblem(504, "outcome_unknown");

/** Responds with the requested page of a log that has the entries 1 to `lastIndex`. */
function readPage({ path }: RecordedRequest, { lastIndex }: { lastIndex: number }): Response {
  const query = new URL(path, "http://node").searchParams;
  const from = Number(query.get("from") ?? 1);
  const limit = Number(query.get("limit"));
  const log = Array.from({ length: lastIndex }, (_, offset) => ({ index: offset + 1, data: `e${offset + 1}` }));
  const entries = log.filter(({ index }) => index >= from).slice(0, limit);
  return Response.json({ entries, first_index: 1, last_index: lastIndex });
}

/** Its log fills three of ctl's pages of 100 entries. */
const NODE_WITH_250_ENTRIES: FakeResponder = (request) => readPage(request, { lastIndex: 250 });

/** A node with three entries. The first wait for entry 4 times out, and that entry arrives during the second. */
function nodeWithLateEntry(): FakeResponder {
  let lastIndex = 3;
  let waits = 0;
  return (request) => {
    if (!request.path.startsWith("/v1/log/wait")) return readPage(request, { lastIndex });
    waits += 1;
    if (waits !== 2) return timedOutWait();
    lastIndex = 4;
    return Response.json({ index: lastIndex });
  };
}

Deno.test("log tail prints the last entries", async () => {
  const { code, out } = await ctl(["raft", "log", "tail", "-n2"], NODE_WITH_250_ENTRIES);

  assertEquals(code, EXIT.ok);
  assertEquals(out, "249  e249\n250  e250\n");
});

Deno.test("log tail fetches more than one page", async () => {
  const { out } = await ctl(["raft", "log", "tail", "-n", "250", "--json"], NODE_WITH_250_ENTRIES);

  assertEquals(out.trim().split("\n").length, 250);
});

Deno.test("log tail -f prints new entries until Ctrl-C", async () => {
  const { code, out } = await ctl(["raft", "log", "tail", "-n1", "-f"], nodeWithLateEntry(), {
    onOut: (out, interrupt) => {
      if (out.includes("e4")) interrupt();
    },
  });

  assertEquals(code, EXIT.interrupted);
  assertEquals(out, "3  e3\n4  e4\n");
});

Deno.test("log wait retries until --timeout", async () => {
  await using node = startFakeNode(timedOutWait);
  const clock = clockOfRequests(() => node.seen.length, 25_000); // Each request takes half of the timeout.
  const args = ["ctl", "--api", node.api, "raft", "log", "wait", "9", "--timeout", "50s"];

  const { code, err } = await runMain(args, { clock });

  assertEquals(node.seen.length, 2);
  assertEquals(code, EXIT.unknown);
  assertStringIncludes(err, "Entry 9 was not applied within 50s");
});
