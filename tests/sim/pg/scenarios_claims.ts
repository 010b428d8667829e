import { NO_TAGS, primaryId } from "../../../pg/cluster/mod.ts";
import { assessWritability, MAX_CONNECTION_AGE_MS, whyLossStops } from "../../../pg/policy/mod.ts";
import { placedSimNodes } from "./consensus.ts";
import { committedState, type SimPgNode } from "./node.ts";
import type { SimTopology } from "./run.ts";
import { forceSimLeader, type ScenarioCluster, type SimScenario } from "./scenario_cluster.ts";

const SHAPES: Readonly<Record<string, SimTopology>> = {
  "three nodes": { data: 3, witness: false },
  "two nodes and a witness": { data: 2, witness: true },
  "five nodes": { data: 5, witness: false },
};

/** What goes wrong before the claim is made, one for each seed. It is given the first and the last standby. */
const FAULTS: readonly ((cluster: ScenarioCluster, first: SimPgNode, last: SimPgNode) => void)[] = [
  () => {},
  (cluster, first, last) => first !== last && cluster.cut(first, last),
  (cluster, first) => cluster.kill(first),
  (cluster, first) => cluster.crashAgent(first),
  (cluster, { id }) => cluster.propose({ type: "tags", id, tags: { ...NO_TAGS, nofailover: true } }),
  (cluster) => cluster.propose({ type: "pause", paused: true }),
];

/** Whether the primary's node claims that writes go on without some nodes. */
function isClaimed(cluster: ScenarioCluster, lost: readonly SimPgNode[]): boolean {
  const state = committedState(cluster.sim);
  const observations = cluster.primary().agent?.reports.observations() ?? new Map();
  const voters = placedSimNodes(cluster.sim).filter(({ isVoter }) => isVoter);
  return assessWritability(state, observations, { hasLeader: true, voters, localId: primaryId(state) }).kind ===
      "writable" &&
    whyLossStops(state, observations, voters, lost.map(({ id }) => id)) === null;
}

/** Causes the largest loss that the cluster claims to survive. */
async function causeClaimedLoss(cluster: ScenarioCluster, seed: number): Promise<void> {
  const [primary, standbys] = [cluster.primary(), cluster.standbys()];
  const [first = primary, last = first] = [standbys[0], standbys.at(-1)];
  forceSimLeader(cluster, primary);
  await cluster.until("it claims to survive the loss of the primary", () => isClaimed(cluster, [primary]));
  FAULTS[seed % FAULTS.length]?.(cluster, first, last);
  await cluster.wait(MAX_CONNECTION_AGE_MS + 100);
  const lost = [[primary, last], [primary], [last]].find((nodes) => isClaimed(cluster, nodes)) ?? [];
  for (const node of lost) cluster.kill(node);
  // Confirmations from before the loss may still be under way.
  await cluster.wait(100);
  const before = cluster.acknowledged();
  await cluster.until("writes go on, as was claimed", () => cluster.acknowledged() > before);
}

export const CLAIM_SCENARIOS: readonly SimScenario[] = Object.entries(SHAPES).map(([name, shape]) => ({
  name: `${name} survive the loss that they claim to survive`,
  shape,
  play: causeClaimedLoss,
}));
