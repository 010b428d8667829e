/**
 * Runs the runbooks' diagnosis and verification blocks during a fault test.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";

const writableOnMessage = (nodeId: number): RegExp => new RegExp(`Writable on node${nodeId}`);

/** Repeats a read-only block until its output matches, because one node's view can lag behind another's. */
export async function untilBlockShows(node: PgNode, block: string, expected: RegExp): Promise<void> {
  await until(async () => {
    assertMatch(await runShellOnNode(node.agent, block), expected);
    return true;
  }, { what: `the runbook's diagnosis shows ${expected}` });
}

/** Waits until a block that prints the status shows a writable primary, and all other nodes as streaming. */
export async function untilBlockShowsRecovery(cluster: PgCluster, block: string): Promise<void> {
  const { primary } = await cluster.settled();
  await until(async () => {
    const output = await runShellOnNode(primary.agent, block);
    assertMatch(output, writableOnMessage(primary.id));
    assertEquals([...output.matchAll(/ {2}streaming\b/g)].length, cluster.nodes.length - 1, output);
    return true;
  }, { what: "the runbook's verification shows a recovered cluster" });
}
