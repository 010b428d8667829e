import { present } from "../../../base/mod.ts";
import { dataDirIdOf, type Upgrade, type UpgradeStage } from "../../../pg/cluster/mod.ts";
import { isFullyReplicated } from "./faults.ts";
import { committedState, FIRST_MAJOR, type PgSim, type SimPgNode } from "./node.ts";
import type { SimTopology } from "./run.ts";
import type { ScenarioCluster, SimScenario } from "./scenario_cluster.ts";
import { beginSimUpgrade, committedMajor, endSimUpgrade } from "./upgrade_operator.ts";

const THREE: SimTopology = { data: 3, witness: false };

/** How long the death of one node may stop the writes. */
const RECOVERY_MS = 8000;

function upgradeOf({ sim }: ScenarioCluster): Upgrade | undefined {
  return committedState(sim).upgrade;
}

function untilStage(cluster: ScenarioCluster, ...stages: UpgradeStage[]): Promise<void> {
  return cluster.until(
    `the upgrade is ${stages.join(" or ")}`,
    () => stages.some((one) => one === upgradeOf(cluster)?.stage),
    30_000,
  );
}

async function untilLogged(cluster: ScenarioCluster): Promise<void> {
  const before = cluster.acknowledged();
  await cluster.until("commits go on", () => cluster.acknowledged() > before + 5, 30_000);
}

function expectMajor(cluster: ScenarioCluster, major: number): void {
  cluster.expect(committedMajor(cluster.sim) === major, `The cluster does not run PostgreSQL ${major}`);
}

/** Upgrades with --keep-old, and returns the member that is kept. */
async function upgradeKeeping(cluster: ScenarioCluster): Promise<SimPgNode> {
  beginSimUpgrade(cluster.sim, { keepsOld: true });
  await untilStage(cluster, "open");
  await untilLogged(cluster);
  const kept = cluster.node(upgradeOf(cluster)?.kept?.id ?? 0);
  cluster.expect(kept.disk.major === FIRST_MAJOR, "The way back has the new version");
  return kept;
}

/** The moments at which something dies. */
const MOMENTS: readonly (readonly [string, (upgrade: Upgrade, sim: PgSim) => boolean])[] = [
  ["the members prepare", ({ prepared }) => prepared.length > 0],
  ["the primary makes its checkpoint", ({ stage }) => stage === "holding"],
  ["the primary stops", ({ stage }) => stage === "paused"],
  [
    "pg_upgrade runs",
    ({ end, primary }, { nodes }) => end !== null && nodes.get(primary.id)?.disk.shutdownLsn === null,
  ],
  ["the standbys link", ({ linked }) => linked.length > 1],
  ["the upgrade is committed", ({ stage }) => stage === "committed"],
  ["a directory is swapped", (_, { nodes }) => nodes.values().some(({ beside }) => beside.hasFormer)],
  [
    "the new primary is granted",
    ({ stage }, sim) => stage === "committed" && committedState(sim).phase.kind === "granted",
  ],
  ["the new primary opens", ({ stage }) => stage === "open"],
];

/** The seed chooses the primary, a standby or the leader, and its machine or only its agent. */
const DEATHS = MOMENTS.map(([moment, isThere]): SimScenario => ({
  name: `R44: a node dies when ${moment}`,
  shape: THREE,
  play: async (cluster, seed) => {
    const { sim } = cluster;
    const data = [cluster.primary(), ...cluster.standbys()];
    beginSimUpgrade(sim);
    await cluster.until(moment, () => {
      const upgrade = upgradeOf(cluster);
      return upgrade !== undefined && isThere(upgrade, sim);
    });
    const isCommitted = committedMajor(sim) > FIRST_MAJOR;
    const victim = present([data[0], data[1], cluster.node(sim.consensus.leader)][seed % 3], "a victim");
    if (seed % 2 === 0) cluster.kill(victim);
    else cluster.crashAgent(victim);
    const diedAtMs = sim.world.nowMs;
    await untilStage(cluster, "failed", "open");
    await untilLogged(cluster);
    cluster.expect(sim.world.nowMs - diedAtMs < RECOVERY_MS, `Writes stopped for ${sim.world.nowMs - diedAtMs} ms`);
    if (isCommitted) expectMajor(cluster, FIRST_MAJOR + 1);
  },
}));

/** Major upgrades. The end of each scenario checks that the cluster is whole on one version. */
export const UPGRADE_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R44: two upgrades clone nothing, and a standby takes over",
    shape: THREE,
    play: async (cluster) => {
      const { sim } = cluster;
      const clones = sim.counts.get("clones");
      for (const major of [FIRST_MAJOR + 1, FIRST_MAJOR + 2]) {
        beginSimUpgrade(sim);
        await untilStage(cluster, "open");
        await cluster.until("all stream", () => isFullyReplicated(sim));
        endSimUpgrade(sim, "finish");
        await untilStage(cluster, "finished");
        expectMajor(cluster, major);
      }
      cluster.expect(sim.counts.get("clones") === clones, "A standby was cloned");
      cluster.kill(cluster.primary());
      await untilLogged(cluster);
    },
  },
  {
    name: "R44: a standby misses the primary's last commits",
    shape: THREE,
    play: async (cluster) => {
      const { sim } = cluster;
      const late = present(cluster.standbys()[0], "a standby");
      late.diskFullUntilMs = sim.world.nowMs + 60_000;
      await untilLogged(cluster);
      beginSimUpgrade(sim);
      await untilStage(cluster, "open");
      cluster.expect(upgradeOf(cluster)?.leftOut.includes(late.id) === true, "It was not left out");
    },
  },
  {
    name: "R44: all machines die right after the commit",
    shape: THREE,
    play: async (cluster) => {
      beginSimUpgrade(cluster.sim);
      await untilStage(cluster, "committed");
      for (const node of cluster.sim.nodes.values()) cluster.kill(node);
    },
  },
  {
    name: "R44: an operator cancels in the pause, and upgrades again",
    shape: { data: 2, witness: true },
    play: async (cluster, seed) => {
      const { sim } = cluster;
      beginSimUpgrade(sim);
      await cluster.until("the primary has stopped", () => Boolean(upgradeOf(cluster)?.end));
      await cluster.wait(seed * 10);
      endSimUpgrade(sim, "fail");
      await untilStage(cluster, "failed");
      await untilLogged(cluster);
      await cluster.until("all stream", () => isFullyReplicated(sim));
      beginSimUpgrade(sim);
      await untilStage(cluster, "open");
    },
  },
  {
    name: "R44: the kept member restarts, and goes over when the operator finishes",
    shape: THREE,
    play: async (cluster) => {
      const kept = await upgradeKeeping(cluster);
      cluster.kill(kept);
      cluster.revive(kept);
      await cluster.wait(1000);
      cluster.expect(kept.disk.major === FIRST_MAJOR && !kept.proc, "The way back was touched");
    },
  },
  {
    name: "R44: an operator rolls back, and the new primary is dead",
    shape: THREE,
    play: async (cluster) => {
      await upgradeKeeping(cluster);
      const primary = cluster.primary();
      endSimUpgrade(cluster.sim, "rollback");
      await untilStage(cluster, "rolled_back");
      cluster.kill(primary);
      await cluster.until("the old version opens", () => cluster.openEpoch() > 0);
      await untilLogged(cluster);
      expectMajor(cluster, FIRST_MAJOR);
    },
  },
  ...["the rollback", "its grant"].map((moment): SimScenario => ({
    name: `R44: the kept member dies after ${moment}, and another old copy lacks commits`,
    shape: { data: 5, witness: false },
    play: async (cluster) => {
      const { sim } = cluster;
      const late = present(cluster.standbys()[0], "a standby");
      late.diskFullUntilMs = sim.world.nowMs + 60_000;
      await untilLogged(cluster);
      beginSimUpgrade(sim, { keepsOld: true });
      await cluster.until("it is left out", () => upgradeOf(cluster)?.leftOut.includes(late.id) === true);
      cluster.kill(late);
      late.diskFullUntilMs = 0;
      await untilStage(cluster, "open");
      const kept = cluster.node(upgradeOf(cluster)?.kept?.id ?? 0);
      endSimUpgrade(sim, "rollback");
      await untilStage(cluster, "rolled_back");
      cluster.revive(late);
      if (moment === "its grant") {
        await cluster.until("it registers", () => dataDirIdOf(committedState(sim), late.id) !== null);
      }
      cluster.kill(kept);
      await cluster.wait(3000);
    },
  })),
  ...DEATHS,
];
