/**
 * Runs the runbooks' commands during a fault test, which shows that the documentation is right. A block is the shell
 * script of one code block in docs/runbooks, as `docBlock()` returns it.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";

/** Repeats a read-only block until its output matches, because one node's view can lag behind another's. */
export async function untilBlockShows(node: PgNode, block: string, expected: RegExp): Promise<void> {
  await until(async () => {
    const output = await runShellOnNode(node.agent, block);
    assertMatch(output, expected);
  }, { what: `the runbook's diagnosis shows ${expected}` });
}

/** Waits until a block that prints the status shows a writable primary, and all other nodes as streaming. */
export async function untilBlockShowsRecovery(cluster: PgCluster, block: string): Promise<void> {
  const { primary } = await cluster.settled();
  await until(async () => {
    const output = await runShellOnNode(primary.agent, block);
    assertMatch(output, new RegExp(`Writable on node${primary.id}`));
    // Two spaces separate the columns in the table of nodes.
    const streamingRows = output.match(/ {2}streaming\b/g) ?? [];
    assertEquals(streamingRows.length, cluster.nodes.length - 1, output);
  }, { what: "the runbook's verification shows a recovered cluster" });
}
