import { present } from "../../../base/mod.ts";
import { damageWal, isFullyReplicated, loseDirectory, reinitOf } from "./faults.ts";
import { lockCatalog, unlockCatalog } from "./locks.ts";
import { committedState, isServerFull, type SimPgNode } from "./node.ts";
import { type ScenarioCluster, type SimScenario, THREE } from "./scenario_cluster.ts";
import { killServer } from "./server.ts";
import { writeProbe } from "./commit.ts";

/** Fails over from a primary with unreplicated WAL, and returns that node, which is down. */
async function divergePrimary(cluster: ScenarioCluster): Promise<SimPgNode> {
  // Not every modelled node has pg_rewind.
  cluster.propose({ type: "switchover", epoch: cluster.openEpoch(), target: 1 });
  await cluster.until("node 1 is the primary", () => isFullyReplicated(cluster.sim) && cluster.primary().id === 1);
  await cluster.wait(1000);
  const old = cluster.primary();
  const epoch = cluster.openEpoch();
  cluster.sim.rewindFailure = 0;
  cluster.isolate(old);
  writeProbe(cluster.sim, old, present(old.proc, "its server"));
  cluster.kill(old);
  cluster.healLinks();
  await cluster.until("a failover", () => cluster.openEpoch() > epoch);
  return old;
}

async function expectRejoinWithoutClone(cluster: ScenarioCluster, node: SimPgNode): Promise<void> {
  const { incarnation } = node.saved;
  await cluster.until("it streams again", () => isFullyReplicated(cluster.sim), 40_000);
  cluster.expect(node.saved.incarnation === incarnation, "It was cloned");
}

/** Leaves the primary without a standby: the former primary is down and diverged, and the other node cannot start. */
async function loseBothStandbys(cluster: ScenarioCluster): Promise<SimPgNode> {
  const old = await divergePrimary(cluster);
  const standby = present(cluster.standbys().find((node) => node !== old), "a standby");
  standby.startsFailUntilMs = cluster.sim.world.nowMs + 120_000;
  killServer(cluster.sim, standby);
  // Its last confirmations are still on their way.
  await cluster.wait(1000);
  return old;
}

/** Leaves the primary without a standby: one cannot start, and the other, which is returned, needs a slow clone. */
async function cloneLastStandby(cluster: ScenarioCluster): Promise<SimPgNode> {
  const { sim } = cluster;
  const wiped = present(cluster.standbys()[0], "a standby");
  const failed = present(cluster.standbys()[1], "another standby");
  failed.startsFailUntilMs = sim.world.nowMs + 120_000;
  killServer(sim, failed);
  wiped.slowCopy = { ms: 3000, isStalled: false };
  loseDirectory(sim, wiped);
  await cluster.wait(1000);
  return wiped;
}

async function expectWritesInSameEpoch(cluster: ScenarioCluster): Promise<void> {
  const epoch = cluster.openEpoch();
  const acknowledged = cluster.acknowledged();
  await cluster.until("a commit is acknowledged", () => cluster.acknowledged() > acknowledged, 60_000);
  cluster.expect(cluster.openEpoch() === epoch, "The primary was restarted or replaced");
}

export const REJOIN_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R29: a standby that fails to start is retried, and not cloned",
    shape: THREE,
    play: async (cluster) => {
      const standby = present(cluster.standbys()[0], "a standby");
      standby.startsFailUntilMs = cluster.sim.world.nowMs + 15_000;
      killServer(cluster.sim, standby);
      await expectRejoinWithoutClone(cluster, standby);
    },
  },
  {
    name: "R21: reinit replaces a standby that fails to start while the promoted primary waits for it",
    shape: THREE,
    play: async (cluster) => {
      const { sim } = cluster;
      const old = cluster.primary();
      cluster.kill(old);
      await cluster.until("a grant", () => committedState(sim).phase.kind === "granted");
      const standby = present(cluster.standbys().find((node) => node !== old), "a standby");
      standby.disk.isCorrupt = true;
      killServer(sim, standby);
      await cluster.until(
        "it reports the failed starts",
        () => standby.agent?.reports.report(standby.id)?.trouble?.kind === "start_failed",
      );
      cluster.expect(cluster.openEpoch() === 0, "The primary has opened without a standby");
      cluster.propose(reinitOf(sim, standby));
      await cluster.until("the primary opens", () => cluster.openEpoch() > 0);
    },
  },
  {
    name: "R21: a primary frees the connection slots of waiting commits for the rewind that they wait for",
    shape: THREE,
    play: async (cluster) => {
      const old = await loseBothStandbys(cluster);
      await cluster.until("the primary is full", () => isServerFull(cluster.primary()), 30_000);
      cluster.revive(old);
      await expectWritesInSameEpoch(cluster);
    },
  },
  {
    name: "R21: a primary releases a catalog lock for the rewind that its commits wait for",
    shape: THREE,
    play: async (cluster) => {
      const old = await loseBothStandbys(cluster);
      lockCatalog(cluster.sim, cluster.primary(), 120_000);
      cluster.revive(old);
      await expectWritesInSameEpoch(cluster);
    },
  },
  {
    name: "R21: a primary releases a catalog lock for the stream that its commits wait for",
    shape: THREE,
    play: async (cluster) => {
      const cloning = await cloneLastStandby(cluster);
      await cluster.until("its clone has begun", () => cloning.slowCopy === null, 20_000);
      lockCatalog(cluster.sim, cluster.primary(), 120_000);
      await expectWritesInSameEpoch(cluster);
    },
  },
  {
    name: "R37: a cloned standby joins the sync rule of a primary whose catalog is locked",
    shape: THREE,
    play: async (cluster) => {
      const cloning = await cloneLastStandby(cluster);
      await cluster.until("it streams", () => Boolean(cloning.proc?.receiver), 20_000);
      lockCatalog(cluster.sim, cluster.primary(), 120_000);
      await expectWritesInSameEpoch(cluster);
      // The commit that held the lock has been confirmed too.
      unlockCatalog(cluster.sim, cluster.primary());
    },
  },
  {
    name: "R21: a full primary stays open while no rebuild needs it",
    shape: THREE,
    play: async (cluster) => {
      await loseBothStandbys(cluster);
      await cluster.until("the primary is full", () => isServerFull(cluster.primary()), 30_000);
      await cluster.wait(30_000);
      cluster.expect(cluster.primary().proc?.hbaOpen === true, "The primary has closed");
    },
  },
  {
    name: "R38: a former primary that has lost WAL is cloned, even if it fails to start",
    shape: THREE,
    play: async (cluster) => {
      const old = await divergePrimary(cluster);
      damageWal(old, old.disk.wal.records.length - 10);
      old.disk.isCorrupt = true;
      cluster.revive(old);
      await cluster.until("it streams again", () => isFullyReplicated(cluster.sim));
    },
  },
  {
    name: "R29: a rewind that could not connect is retried",
    shape: THREE,
    play: async (cluster) => {
      const old = await divergePrimary(cluster);
      old.refusedUntilMs = cluster.sim.world.nowMs + 8000;
      cluster.revive(old);
      await expectRejoinWithoutClone(cluster, old);
    },
  },
  {
    name: "R29: a rewind that makes progress is not aborted by a new epoch",
    shape: { data: 5, witness: false },
    play: async (cluster) => {
      const old = await divergePrimary(cluster);
      old.slowCopy = { ms: 15_000, isStalled: false };
      cluster.revive(old);
      await cluster.until("it rewinds", () => old.disk.marker !== null);
      cluster.propose({ type: "switchover", epoch: cluster.openEpoch(), target: null });
      await cluster.wait(14_000);
      cluster.expect(old.agent?.reports.report(old.id)?.state === "rewinding", "The rewind was aborted");
    },
  },
  {
    name: "R4: a half-rewound directory is deleted before the clone that replaces it",
    shape: THREE,
    play: async (cluster) => {
      const old = await divergePrimary(cluster);
      const { incarnation } = old.saved;
      cluster.sim.rewindFailure = 1;
      cluster.revive(old);
      await cluster.until("it is deleted", () => old.disk.kind === "empty");
      cluster.expect(old.saved.incarnation === incarnation, "It no longer counts as sealed");
    },
  },
];
