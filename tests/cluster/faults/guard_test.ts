/**
 * Tests the guard: a separate process that stops a primary whose pgraft node has died.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { until } from "../../kits/nodes/mod.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";

Deno.test("R8: the guard stops a primary whose node exits because it cannot write its Raft log", () =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const [standby] = await cluster.standbys();
    assert(standby);
    await cluster.transferLeadership(standby.agent);

    // The read-only directory only matters once the log needs a new file, so the log is filled with large entries.
    await Deno.chmod(join(primary.agent.directory, "raft"), 0o500);
    await until(async () => {
      await standby.agent.client.put("filler", "x".repeat(500_000));
      return primary.agent.process().status();
    }, { what: "the log needs a new file, and the node exits", timeoutMs: CHANGE_TIMEOUT_MS, longestPauseMs: 1 });
    assertEquals(primary.agent.process().status()?.code, 1);

    await cluster.untilWritable(epoch, CHANGE_TIMEOUT_MS);
    await primary.stopped();
  }));
