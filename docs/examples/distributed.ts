/**
 * Three nodes in one process lose their leader twice, and agree in the end.
 *
 * `deno task example` keeps the logs in memory. `--files DIR` stores them in DIR, and `--files` alone in a temporary
 * directory. Exits with 1 if the nodes differ or a write was lost.
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";
import { createLedger, type ExampleLedger, verifyNodes, writeKeys } from "./distributed/ledger.ts";
import {
  type ExampleGroup,
  type ExampleNode,
  idsBut,
  killExampleNode,
  leaderAmong,
  nodesWithIds,
  restartExampleNode,
  showLine,
  startExampleGroup,
  stopExampleGroup,
  untilNodes,
} from "./distributed/nodes.ts";

async function electAndReplicate(demo: ExampleGroup, ledger: ExampleLedger): Promise<void> {
  showLine("1. Three nodes form a group and elect a leader.");
  const leader = await leaderAmong(demo);
  showLine(`   Node ${leader.id} leads term ${leader.server.status().term}.`);
  showLine("2. All take writes; those that follow hand them to the leader.");
  await writeKeys(demo, ledger, [1, 2, 3], 300);
}

async function killLeader(demo: ExampleGroup, ledger: ExampleLedger): Promise<void> {
  const leader = await leaderAmong(demo);
  const survivors = idsBut(demo, leader.id);
  showLine(`3. The leader, node ${leader.id}, dies in the midst of writes.`);
  const startedAtMs = performance.now();
  const writing = writeKeys(demo, ledger, survivors, 300);
  await killExampleNode(leader);
  const next = await leaderAmong(demo, survivors);
  showLine(`   Node ${next.id} leads ${since(startedAtMs)} ms later, without a`);
  showLine("   timeout: a process that is gone refuses connections.");
  await writing;
  const back = await restartExampleNode(demo, leader.id);
  await back.server.read(() => null);
  showLine(`   Node ${leader.id} is back and has caught up from its own log.`);
}

async function cutLeaderOff(demo: ExampleGroup, ledger: ExampleLedger): Promise<void> {
  const leader = await leaderAmong(demo);
  const others = idsBut(demo, leader.id);
  showLine(`4. The leader, node ${leader.id}, is cut off; nothing proves it gone.`);
  const startedAtMs = performance.now();
  demo.network.isolate(leader.id, true);
  const next = await leaderAmong(demo, others);
  showLine(`   Node ${next.id} leads ${since(startedAtMs)} ms later, when the`);
  showLine("   election timeout has passed.");
  await writeKeys(demo, ledger, others, 300);
  await untilNodes(nodesWithIds(demo, [leader.id]), () => leader.server.status().leaderId === 0);
  showLine(`   Node ${leader.id} knows that it leads no more. A read there:`);
  showLine(`   "${await refusalOf(leader)}"`);
  demo.network.isolate(leader.id, false);
  await leader.server.read(() => null);
  showLine(`   The cut heals, and node ${leader.id} has caught up.`);
}

function since(startedAtMs: number): number {
  return Math.round(performance.now() - startedAtMs);
}

async function refusalOf({ server }: ExampleNode): Promise<string> {
  try {
    await server.read(() => null, { timeoutMs: 100 });
    return "It was answered, which must not be";
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
}

async function play(directory: string | null): Promise<boolean> {
  const demo = await startExampleGroup(directory);
  try {
    const ledger = createLedger();
    await electAndReplicate(demo, ledger);
    await killLeader(demo, ledger);
    await cutLeaderOff(demo, ledger);
    showLine("5. Every node is read, so that nothing acknowledged is missed.");
    return await verifyNodes(demo, ledger);
  } finally {
    await stopExampleGroup(demo);
  }
}

/** Runs the example in a temporary directory. */
async function playInPassing(): Promise<boolean> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-demo-" });
  try {
    return await play(directory);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

if (import.meta.main) {
  const { files } = parseArgs(Deno.args, { string: ["files"] });
  const consistent = files === "" ? await playInPassing() : await play(files ?? null);
  Deno.exitCode = consistent ? 0 : 1;
}
