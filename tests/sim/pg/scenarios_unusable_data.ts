import { setCrashPoint } from "./faults.ts";
import { hasWholeCopy, type SimPgNode } from "./node.ts";
import { type ScenarioCluster, type SimScenario, switchTo, THREE } from "./scenario_cluster.ts";
import { killServer } from "./server.ts";

/** Kills a primary that has WAL of its own, and waits for its successor. Returns the dead node, which needs a rewind. */
async function loseDivergedPrimary(cluster: ScenarioCluster): Promise<SimPgNode> {
  // Node 2 can't be rewound.
  const old = await switchTo(cluster, 3);
  cluster.isolate(old);
  await cluster.wait(500);
  cluster.kill(old);
  cluster.healLinks();
  await cluster.until("another opens", () => cluster.openEpoch() > 0 && cluster.primary() !== old, 8000);
  return old;
}

/** Failures during a rewind or a clone, while a data directory is unusable. */
export const UNUSABLE_DATA_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R4: a standby's data directory is emptied just before the primary dies",
    shape: THREE,
    play: async (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      killServer(cluster.sim, a);
      a.disk.kind = "empty";
      a.disk.wal = { records: [], tail: 0, history: [] };
      await cluster.wait(40);
      cluster.kill(cluster.primary());
      await cluster.wait(3000);
    },
  },
  {
    name: "R4: both standbys discard their data directories, and an agent and the primary die meanwhile",
    shape: THREE,
    play: async (cluster, seed) => {
      const old = cluster.primary();
      const standbys = cluster.standbys();
      for (const { id } of standbys) {
        cluster.propose({
          type: "task",
          id,
          kind: "reinit",
          inPlace: false,
          discards: true,
          atMs: Math.round(cluster.sim.world.nowMs),
        });
      }
      await cluster.until("a data directory is deleted", () => standbys.some(({ disk }) => disk.kind === "empty"));
      for (const node of standbys.filter(({ disk }) => disk.kind === "empty")) {
        cluster.crashAgent(node);
        cluster.revive(node);
      }
      await cluster.wait(seed % 10 * 100);
      cluster.kill(old);
      await cluster.wait(5000);
      cluster.revive(old);
      await cluster.wait(8000);
    },
  },
  {
    name: "R29: an agent dies in the middle of a rewind",
    shape: THREE,
    play: async (cluster) => {
      cluster.sim.rewindFailure = 0;
      // Node 2 can't be rewound.
      const old = await switchTo(cluster, 3);
      cluster.isolate(old);
      await cluster.wait(300);
      await cluster.until("the next epoch", () => cluster.openEpoch() > 0 && cluster.primary() !== old, 10_000);
      setCrashPoint(cluster.sim, "rewind", 6);
      cluster.healLinks();
      await cluster.until("the agent has crashed", () => cluster.sim.crashPoint === null);
      await cluster.wait(4000);
    },
  },
  {
    name: "R2, R29: the next primary dies while the former one is half rewound",
    shape: THREE,
    play: async (cluster) => {
      const old = await loseDivergedPrimary(cluster);
      const [epoch, second] = [cluster.openEpoch(), cluster.primary()];
      cluster.revive(old);
      await cluster.until("the rewind begins", () => old.disk.marker !== null, 8000);
      cluster.kill(second);
      await cluster.until("a third primary opens", () => cluster.openEpoch() > epoch, 15_000);
    },
  },
  {
    name: "R2, R29: the agent dies as its rewind ends, and then the primary",
    shape: THREE,
    play: async (cluster) => {
      cluster.sim.rewindFailure = 0;
      const old = await loseDivergedPrimary(cluster);
      const [epoch, second] = [cluster.openEpoch(), cluster.primary()];
      cluster.revive(old);
      await cluster.until("the rewind begins", () => old.disk.marker !== null, 8000);
      await cluster.until("the directory has its identity again", () => {
        return old.disk.consistentLsn > 0 && hasWholeCopy(old);
      }, 8000);
      cluster.kill(old);
      old.disk.consistentLsn = Infinity;
      cluster.kill(second);
      cluster.revive(old);
      await cluster.until("a third primary opens", () => cluster.openEpoch() > epoch, 15_000);
    },
  },
  {
    name: "R29: a rewound standby confirms no commit before it is consistent",
    shape: THREE,
    play: async (cluster) => {
      cluster.sim.rewindFailure = 0;
      const old = await loseDivergedPrimary(cluster);
      cluster.revive(old);
      await cluster.until("the former primary is rewound", () => old.saved.rewound > 0, 8000);
      old.disk.consistentLsn = Infinity;
      const hasStream = (): boolean => Boolean(old.proc?.receiver);
      await cluster.until("the former primary streams", hasStream, 8000);
      const [third] = cluster.standbys().filter((node) => node !== old);
      if (third) cluster.cut(cluster.primary(), third);
      await cluster.wait(100);
      const before = cluster.acknowledged();
      await cluster.wait(1500);
      cluster.expect(cluster.acknowledged() === before, "The inconsistent standby has confirmed a commit");
      old.disk.consistentLsn = 0;
      const counts = (): boolean => cluster.acknowledged() > before;
      await cluster.until("the consistent standby confirms a commit", counts, 8000);
    },
  },
];
