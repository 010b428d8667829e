/**
 * Tests the guard: a separate process that stops a primary's PostgreSQL when its pgraft process, the agent, has died
 * (rule R8 in docs/internals/rules.md).
 *
 * The cluster has three nodes. The steps of a test share its cluster, and run in order until one fails. An epoch is the
 * term of one primary: `untilWritable(epoch)` waits for the primary of a later one.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgNode } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { testSteps } from "../ordered_steps.ts";

/**
 * Makes a node's Raft directory read-only. That only matters once its log needs a new file, so this writes large
 * entries through the Raft leader until the node's agent exits. Returns the exit code.
 */
async function breakRaftLog({ agent }: PgNode, leader: PgNode): Promise<number> {
  await Deno.chmod(join(agent.directory, "raft"), 0o500);
  const { code } = await until(async () => {
    await leader.agent.client.put("filler", "x".repeat(500_000));
    return agent.process().status();
  }, { what: "the log needs a new file, and the node exits", timeoutMs: CHANGE_TIMEOUT_MS, longestPauseMs: 1 });
  return code;
}

testSteps("when the primary cannot write its Raft log", { flags: LONG_TIMEOUT_FLAGS }, async (cluster, step) => {
  const { primary, epoch } = await cluster.settled();
  const leader = present((await cluster.standbys())[0], "a standby");
  await cluster.transferLeadership(leader.agent);

  await step("its agent exits with an error", async () => {
    const exitCode = await breakRaftLog(primary, leader);

    assertEquals(exitCode, 1);
  });

  await step("a standby takes over", () => cluster.untilWritable(epoch, CHANGE_TIMEOUT_MS));

  // The agent has exited, so only the guard is left to do that. stopped() waits until PostgreSQL has ended.
  await step("the guard stops its PostgreSQL", () => primary.stopped());
});
