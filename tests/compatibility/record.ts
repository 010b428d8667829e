/**
 * `deno task fixtures` records the golden files of the newest feature level, unless that is released.
 *
 * @module
 */
import { createFileLogStore } from "../../raft/log/mod.ts";
import { createRaftServer } from "../../raft/mod.ts";
import { createMemoryNetwork } from "../../raft/transport/mod.ts";
import manifest from "../../deno.json" with { type: "json" };
import { STATE_PARTS } from "../../server/node.ts";
import { NEWEST_LEVEL } from "../../server/platform/state/level.ts";
import { NodeMachine } from "../../server/platform/state/machine.ts";
import { until } from "../kits/nodes/mod.ts";
import { type Files, GOLDEN_CLUSTER, readFiles, toText, withFiles, writeGolden } from "./golden.ts";
import { sampleLogs } from "./sample_logs.ts";
import { writeSampleTarget } from "./sample_target.ts";

/** Runs a group of one on a log. It takes a snapshot after two thirds. */
function recordRaftDirectory(log: readonly Uint8Array[]): Promise<Files> {
  return withFiles({}, async (directory) => {
    const raft = createRaftServer({
      id: 1,
      cluster: { clusterId: GOLDEN_CLUSTER },
      stateMachine: new NodeMachine(STATE_PARTS),
      store: createFileLogStore(directory),
      transport: createMemoryNetwork().transport(1),
    });
    const { identity: { incarnation } } = await raft.initialize();
    await raft.bootstrap([{ id: 1, incarnation, address: "node1:7400" }]);
    await raft.start();
    for (const [at, data] of log.entries()) {
      await raft.proposeOperation({ kind: "custom", data });
      if (at !== Math.floor(log.length * 2 / 3)) continue;
      raft.takeSnapshot();
      await until(() => raft.status().snapshotIndex > 0 || null, { what: "there is a snapshot" });
    }
    await raft.stop({ transferLeadership: false });
    return await readFiles(directory);
  });
}

const { level, since } = NEWEST_LEVEL;
const { version } = manifest;
if (!version.startsWith(`${since}-`) && version.localeCompare(since, "en", { numeric: true }) >= 0) {
  throw new Error(`Level ${level} is released with ${since}, so its files stay as they are: add a new level`);
}
const logs = await sampleLogs();
await writeGolden(level, {
  logs: logs.map((log) => log.map(toText)),
  raft: await recordRaftDirectory(logs[0] ?? []),
  target: await withFiles({}, (directory) => writeSampleTarget(directory).then(() => readFiles(directory))),
});
