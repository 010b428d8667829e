// While `pgraft demo` starts its cluster, it prints a line of progress at intervals.

import { assertEquals, assertStringIncludes } from "@std/assert";
import * as v from "valibot";
import { CLUSTER_RESPONSE, type ClusterJson } from "../../server/status/schemas.ts";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { printProgress } from "./progress.ts";

const INTERVAL_MS = 0;

const NO_RESPONSE = null;
const HALF_STARTED = v.parse(
  CLUSTER_RESPONSE,
  sampleOf(CLUSTER_RESPONSE, { has_quorum: true, members: [{ id: 1, state: "running" }, { id: 2, state: "stopped" }] }),
);

/** Reports one of these cluster states in each interval, stops after the last, and returns all printed lines. */
async function linesFor(...states: (ClusterJson | null)[]): Promise<string[]> {
  const lines: string[] = [];
  const allPrinted = Promise.withResolvers<void>();
  const cluster = { view: () => Promise.resolve(states[lines.length] ?? null) };
  const printLine = (line: string): Promise<void> => {
    lines.push(line);
    if (lines.length === states.length) allPrinted.resolve();
    return Promise.resolve();
  };

  await using _progress = printProgress(cluster, printLine, INTERVAL_MS);
  await allPrinted.promise;
  return lines;
}

Deno.test("printProgress() prints a line before any node responds", async () => {
  const [line = ""] = await linesFor(NO_RESPONSE);

  assertStringIncludes(line, "waiting for the nodes to respond");
});

Deno.test("printProgress() prints each node's state once the nodes respond", async () => {
  const [_waiting, line = ""] = await linesFor(NO_RESPONSE, HALF_STARTED);

  assertStringIncludes(line, "node1 running, node2 stopped");
});

Deno.test("printProgress() prints no more once it is disposed of", async () => {
  const lines = await linesFor(NO_RESPONSE, HALF_STARTED);

  // `linesFor()` disposes of it after the second line, although the next interval is due at once.
  assertEquals(lines.length, 2);
});
