import { activeSite, isInOneZone, siteOf } from "../../../pg/cluster/mod.ts";
import { randomBetween } from "../raft/mod.ts";
import { placedSimNodes } from "./consensus.ts";
import { isFullyReplicated, proposeAsOperator, startFaults } from "./faults.ts";
import { committedState, type SimPgNode } from "./node.ts";
import type { SimTopology } from "./run.ts";
import type { ScenarioCluster, SimScenario } from "./scenario_cluster.ts";
import { beginSimUpgrade, endSimUpgrade } from "./upgrade_operator.ts";

const ZONES: SimTopology = { data: 4, witness: true, places: [..."aabbc"].map((zone) => ({ zone })) };
const SITES: SimTopology = { data: 6, witness: false, places: [..."AAABBB"].map((site) => ({ site })) };
const REPLICAS: SimTopology = {
  data: 5,
  witness: false,
  places: [{}, {}, {}, { isReplica: true }, { isReplica: true, site: "B" }],
};
const FAULTS_MS = 15_000;

/** The data members in the primary's zone or site, and the others. */
function sidesOf(cluster: ScenarioCluster): { own: SimPgNode[]; other: SimPgNode[] } {
  const nameOf = ({ id }: SimPgNode): string => JSON.stringify(cluster.sim.places[id - 1]);
  const { own = [], other = [] } = Object.groupBy(
    [cluster.primary(), ...cluster.standbys()],
    (node) => nameOf(node) === nameOf(cluster.primary()) ? "own" : "other",
  );
  return { own, other };
}

async function untilLogged(cluster: ScenarioCluster): Promise<void> {
  // Confirmations from before a fault may still be under way.
  await cluster.wait(100);
  const before = cluster.acknowledged();
  await cluster.until("writes go on", () => cluster.acknowledged() > before);
}

async function heal(cluster: ScenarioCluster): Promise<void> {
  const { sim } = cluster;
  cluster.healLinks();
  await cluster.until(
    "all stream, and only the primary's site votes",
    () =>
      isFullyReplicated(sim) &&
      placedSimNodes(sim).every((one) =>
        one.isVoter === (!one.isReplica && siteOf(one) === activeSite(committedState(sim)))
      ),
    60_000,
  );
}

/** Begins a switch of site, and returns the new site's members when the step has come. */
async function switchUntil(cluster: ScenarioCluster, step: "sealing" | "granted" | "open"): Promise<SimPgNode[]> {
  const { other } = sidesOf(cluster);
  const epoch = cluster.openEpoch();
  cluster.propose({ type: "switchover", epoch, target: other[0]?.id ?? 0 });
  await cluster.until(step, () => committedState(cluster.sim).phase.kind === step && cluster.openEpoch() !== epoch);
  return other;
}

async function upgrade(cluster: ScenarioCluster, keepsOld: boolean): Promise<void> {
  await heal(cluster);
  beginSimUpgrade(cluster.sim, { keepsOld });
  await cluster.until("the new version opens", () => committedState(cluster.sim).upgrade?.stage === "open");
  await untilLogged(cluster);
}

export const FAILURE_DOMAINS_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R45: writes go on without either zone",
    shape: ZONES,
    play: async (cluster) => {
      for (const side of ["own", "other"] as const) {
        cluster.isolate(...sidesOf(cluster)[side]);
        await untilLogged(cluster);
        cluster.expect(isInOneZone(committedState(cluster.sim)), "Commits in one zone are not shown");
        await heal(cluster);
      }
    },
  },
  {
    name: "R45: mode strict acknowledges nothing within one zone",
    shape: ZONES,
    play: async (cluster, seed) => {
      cluster.propose({ type: "mode", mode: "strict" });
      await cluster.until("it is strict", () => committedState(cluster.sim).mode === "strict");
      cluster.isolate(...sidesOf(cluster)[seed % 2 ? "own" : "other"]);
      await cluster.wait(100);
      const before = cluster.acknowledged();
      await cluster.wait(5000);
      cluster.expect(cluster.acknowledged() === before, "One zone has acknowledged a commit");
    },
  },
  {
    name: "R46: a failover needs no second site, and never goes there",
    shape: SITES,
    play: async (cluster, seed) => {
      await heal(cluster);
      const { own, other } = sidesOf(cluster);
      if (seed % 2) cluster.isolate(...other);
      cluster.kill(cluster.primary());
      await untilLogged(cluster);
      cluster.expect(own.includes(cluster.primary()), "The primary has left its site");
    },
  },
  ...(["sealing", "granted", "open"] as const).map((step): SimScenario => ({
    name: `R47: the link is cut, and then flaps, when a switch of site is ${step}`,
    shape: SITES,
    play: async (cluster) => {
      await heal(cluster);
      const other = await switchUntil(cluster, step);
      if (step === "open") {
        cluster.expect(other.includes(cluster.primary()), "The site has not taken over");
        await cluster.wait(randomBetween(cluster.sim.world, 0, 200));
      }
      cluster.isolate(...other);
      if (step !== "open") await untilLogged(cluster);
      for (let flaps = 0; flaps < 4; flaps++) {
        await cluster.wait(randomBetween(cluster.sim.world, 10, 1500));
        if (flaps % 2) cluster.isolate(...other);
        else cluster.healLinks();
      }
      await heal(cluster);
    },
  })),
  ...(["sealing", "granted", "open"] as const).map((step): SimScenario => ({
    name: `R47: the network turns slow when a switch of site is ${step}`,
    shape: SITES,
    play: async (cluster) => {
      const { net, world } = cluster.sim;
      const { maxDelayMs } = net;
      await heal(cluster);
      await switchUntil(cluster, step);
      net.maxDelayMs = randomBetween(world, 50, 1500);
      await cluster.wait(5000);
      net.maxDelayMs = maxDelayMs;
      await heal(cluster);
    },
  })),
  ...(["sealing", "granted"] as const).map((step): SimScenario => ({
    name: `R47: the new site loses its standbys when a switch of site is ${step}`,
    shape: SITES,
    play: async (cluster) => {
      await heal(cluster);
      const [, ...standbys] = await switchUntil(cluster, step);
      cluster.isolate(...standbys);
      await untilLogged(cluster);
      await heal(cluster);
    },
  })),
  {
    name: "R52: writes go on without the read replicas and one voter, and no replica wins",
    shape: REPLICAS,
    play: async (cluster, seed) => {
      await heal(cluster);
      const { own, other: replicas } = sidesOf(cluster);
      if (seed % 2) cluster.isolate(...replicas);
      cluster.kill(own[seed % own.length] ?? cluster.primary());
      await untilLogged(cluster);
      cluster.expect(own.includes(cluster.primary()), "A read replica is the primary");
    },
  },
  {
    name: "R52: a read replica with the newest WAL neither confirms commits nor wins",
    shape: REPLICAS,
    play: async (cluster) => {
      await heal(cluster);
      const { own } = sidesOf(cluster);
      const primary = cluster.primary();
      cluster.isolate(...own.filter((node) => node !== primary));
      await cluster.wait(100);
      const before = cluster.acknowledged();
      await cluster.wait(400);
      cluster.expect(cluster.acknowledged() === before, "A read replica has confirmed a commit");
      cluster.kill(primary);
      cluster.healLinks();
      await untilLogged(cluster);
      cluster.expect(own.includes(cluster.primary()), "A read replica is the primary");
    },
  },
  {
    name: "R52: a read replica becomes a voter, and a replica again, under all faults",
    shape: REPLICAS,
    play: async (cluster) => {
      const { sim } = cluster;
      await heal(cluster);
      startFaults(sim);
      for (let round = 0; round < 3; round++) {
        proposeAsOperator(sim, { type: "promote", id: 4 });
        await cluster.wait(randomBetween(sim.world, 100, 4000));
        if (!committedState(sim).members.get(4)?.isReplica) sim.consensus.learners.delete(4);
        proposeAsOperator(sim, { type: "demote", id: 4, remaining: [1, 2, 3] });
        await cluster.wait(randomBetween(sim.world, 100, 4000));
      }
    },
  },
  ...Object.entries({ zones: ZONES, sites: SITES }).flatMap(([name, shape]): SimScenario[] => [{
    name: `R44: an upgrade of two ${name} clones nothing`,
    shape,
    play: async (cluster) => {
      const clones = cluster.sim.counts.get("clones");
      await upgrade(cluster, false);
      await heal(cluster);
      cluster.expect(cluster.sim.counts.get("clones") === clones, "A standby was cloned");
    },
  }, {
    name: `R44: an upgrade of two ${name} is rolled back after the primary has changed sides`,
    shape,
    play: async (cluster) => {
      await upgrade(cluster, true);
      await cluster.wait(3000);
      const target = sidesOf(cluster).other.find(({ proc }) => proc)?.id ?? 0;
      cluster.propose({ type: "switchover", epoch: cluster.openEpoch(), target });
      await cluster.wait(5000);
      endSimUpgrade(cluster.sim, "rollback");
      await cluster.until("it is rolled back", () => committedState(cluster.sim).upgrade?.stage === "rolled_back");
      await heal(cluster);
    },
  }]),
  ...Object.entries({ zones: ZONES, sites: SITES }).map(([name, shape]): SimScenario => ({
    name: `R45, R46: two ${name} hold under all faults`,
    shape,
    play: async (cluster) => {
      startFaults(cluster.sim);
      await cluster.wait(FAULTS_MS);
    },
  })),
];
