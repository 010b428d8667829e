import { newestEpoch, NO_TAGS } from "../../../pg/cluster/mod.ts";
import { isFullyReplicated, loseDirectory, promoteByHand } from "./faults.ts";
import { committedState, type SimPgNode } from "./node.ts";
import type { SimTopology } from "./run.ts";
import { createScenarioCluster, finishScenario, forceSimLeader, type SimScenario } from "./scenario_cluster.ts";
import { CLAIM_SCENARIOS } from "./scenarios_claims.ts";
import { HARDSHIP_SCENARIOS } from "./scenarios_hardships.ts";
import { LATER_SCENARIOS } from "./scenarios_later.ts";
import { PLACE_SCENARIOS } from "./scenarios_places.ts";
import { killServer, startSimServer } from "./server.ts";
import { timelineOf } from "./wal.ts";
import { REJOIN_SCENARIOS } from "./scenarios_rejoin.ts";

const THREE: SimTopology = { data: 3, witness: false };
const TWO: SimTopology = { data: 2, witness: true };
/** Each scenario runs with several seeds, because random delays determine the interleaving. */
const SEEDS_EACH = 6;

const EARLIER_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R1: a winner acted on a grant that nobody heard of",
    shape: THREE,
    play: async (cluster) => {
      const [a] = cluster.standbys();
      cluster.kill(cluster.primary());
      const granted = (): boolean => committedState(cluster.sim).phase.kind === "granted";
      await cluster.until("a grant", granted);
      await cluster.wait(60);
      cluster.kill(cluster.primary());
      if (a) cluster.revive(a);
      await cluster.wait(2000);
    },
  },
  {
    name: "R2, R12, T13: a standby still streams from the primary that is lost",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      forceSimLeader(cluster, b);
      cluster.cut(old, b);
      await cluster.until("the next epoch", () => cluster.openEpoch() > 1, 30_000);
      await cluster.wait(1500);
    },
  },
  {
    name: "R3, R15: a standby streams an epoch that it was not told of",
    shape: THREE,
    play: async (cluster) => {
      const first = cluster.primary();
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      // Without an agent, the standby keeps this epoch's conninfo.
      cluster.kill(a);
      forceSimLeader(cluster, b);
      await cluster.wait(200);
      const epoch = cluster.openEpoch();
      cluster.propose({ type: "switchover", epoch, target: b.id });
      await cluster.until("a switchover", () => cluster.openEpoch() > epoch);
      await cluster.wait(300);
      const next = cluster.openEpoch();
      cluster.propose({ type: "switchover", epoch: next, target: first.id });
      await cluster.until("and back", () => cluster.openEpoch() > next);
      a.disk.conninfo = { upstream: first.id, name: nameBefore(a, epoch) };
      startSimServer(cluster.sim, a);
      await cluster.until("it streams", () => Boolean(a.proc?.receiver));
      cluster.isolate(b);
      await cluster.wait(400);
      cluster.healLinks();
      cluster.kill(first);
      cluster.revive(a);
      await cluster.wait(3000);
    },
  },
  {
    name: "R12, R25: the system starts a server just when its files are closed",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      cluster.isolate(old);
      forceSimLeader(cluster, a);
      const isSealing = (): boolean => committedState(cluster.sim).phase.kind === "sealing";
      await cluster.until("an attempt", isSealing, 5000);
      cluster.kill(b);
      // The server read its files before they were closed, and streams as soon as it reaches the old primary.
      b.saved = { ...b.saved, upstream: null };
      startSimServer(cluster.sim, b);
      b.disk.conninfo = null;
      cluster.revive(b);
      await cluster.until("another opens", () => cluster.openEpoch() > 1, 8000);
      cluster.healLinks();
      await cluster.wait(2000);
    },
  },
  {
    name: "R3, R14: who streams an epoch unseen covers it, when its disk is lost",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      const before = timelineOf(b.disk.wal);
      cluster.crashAgent(b);
      // With equal WAL, the standby would be preferred to a primary that has crashed.
      cluster.cut(old, a);
      await cluster.wait(200);
      killServer(cluster.sim, old);
      cluster.healLinks();
      const isUnseen = (): boolean => timelineOf(b.disk.wal) > before;
      await cluster.until("it streams the next epoch", isUnseen, 3000);
      await cluster.until("that epoch opens", () => cluster.openEpoch() === 2);
      cluster.expect(b.saved.epoch === 1, "It was told of that epoch");
      const epoch = newestEpoch(committedState(cluster.sim));
      loseDirectory(cluster.sim, old);
      cluster.isolate(old);
      await cluster.wait(4000);
      cluster.revive(b);
      await cluster.until("another opens", () => cluster.openEpoch() > epoch, 8000);
      cluster.expect(cluster.primary() === a, "Another than who knows it won");
    },
  },
  {
    name: "R4: a copy that holds commits is replaced",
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
    name: "R5, T8: the list was empty, and the checkpointer is late",
    shape: TWO,
    play: async (cluster) => {
      const [other] = cluster.standbys();
      if (!other) return;
      cluster.kill(other);
      await cluster.until("the survivor goes on alone", () => committedState(cluster.sim).rules.at(-1)?.required === 0);
      const { proc } = cluster.primary();
      await cluster.wait(1500);
      if (proc) {
        proc.checkpointerStalledUntilMs = cluster.sim.world.nowMs + 3000;
      }
      cluster.revive(other);
      await cluster.until("k = 1 again", () => isFullyReplicated(cluster.sim), 30_000);
      cluster.isolate(cluster.primary());
      await cluster.wait(4000);
    },
  },
  {
    name: "R7, R8: an agent restarts and nobody is deposed",
    shape: THREE,
    play: async (cluster) => {
      const primary = cluster.primary();
      cluster.crashAgent(primary);
      await cluster.wait(2000);
      const before = cluster.acknowledged();
      cluster.revive(primary);
      await cluster.wait(2500);
      cluster.expect(cluster.openEpoch() === 1, "Its restart cost the epoch");
      cluster.expect(cluster.acknowledged() > before, "Its restart cost writes");
    },
  },
  {
    name: "R7: a dead node is replaced within its grace",
    shape: THREE,
    play: async (cluster) => {
      cluster.kill(cluster.primary());
      await cluster.until("the next epoch", () => cluster.openEpoch() > 1, 2500);
    },
  },
  {
    name: "R14, R17, T27: an island promotes by hand and comes back",
    shape: THREE,
    play: async (cluster) => {
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      cluster.isolate(a);
      await cluster.wait(200);
      promoteByHand(cluster.sim, a);
      await cluster.wait(100);
      cluster.kill(cluster.primary());
      cluster.healLinks();
      await cluster.wait(2500);
      cluster.expect(cluster.sim.nodes.get(a.id)?.proc?.epoch !== -1, "What was promoted by hand is left running");
    },
  },
  {
    name: "R16: who must not win has the most, and another streams it first",
    shape: THREE,
    play: async (cluster) => {
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      const tags = { ...NO_TAGS, nofailover: true };
      cluster.propose({ type: "tags", id: a.id, tags });
      await cluster.until("the tag", () => committedState(cluster.sim).members.get(a.id)?.tags.nofailover === true);
      const old = cluster.primary();
      // Start right after a flushed position is recorded. A later one would itself keep `b` from winning (R38).
      const { flushed } = committedState(cluster.sim);
      await cluster.until("a flushed position", () => committedState(cluster.sim).flushed?.lsn !== flushed?.lsn);
      cluster.cut(old, b);
      await cluster.wait(700);
      cluster.kill(old);
      cluster.healLinks();
      await cluster.until("the other is the primary", () => cluster.openEpoch() > 1, 10_000);
      cluster.expect(cluster.primary() !== a, "Who must not win has won");
    },
  },
  {
    name: "R14, R16: it streams an epoch first that it never saw",
    shape: THREE,
    play: async (cluster) => {
      const [a, b] = cluster.standbys();
      const old = cluster.primary();
      if (!a || !b) return;
      const tags = { ...NO_TAGS, nofailover: true };
      cluster.propose({ type: "tags", id: a.id, tags });
      await cluster.until("the tag", () => committedState(cluster.sim).members.get(a.id)?.tags.nofailover === true);
      cluster.isolate(b);
      await cluster.wait(1500);
      killServer(cluster.sim, old);
      await cluster.until("the old primary goes on", () => cluster.openEpoch() === 2);
      await cluster.wait(700);
      cluster.kill(old);
      cluster.healLinks();
      await cluster.until("the other is the primary", () => cluster.openEpoch() > 2, 10_000);
      cluster.expect(cluster.primary() === b, "Who must not win has won");
    },
  },
];

function nameBefore({ id, saved }: SimPgNode, epoch: number): string {
  return `pgraft_${id}_${(saved.incarnation ?? 0).toString(36)}_${epoch}`;
}

export const SCENARIOS: readonly SimScenario[] = [
  ...EARLIER_SCENARIOS,
  ...LATER_SCENARIOS,
  ...HARDSHIP_SCENARIOS,
  ...PLACE_SCENARIOS,
  ...CLAIM_SCENARIOS,
  ...REJOIN_SCENARIOS,
];

/**
 * Runs a scenario, heals the cluster and checks all invariants.
 *
 * @param trace Receives the trace lines.
 * @throws {Violation} When an invariant is violated.
 */
export async function runScenario(
  { shape, play }: SimScenario,
  trace: ((line: string) => void) | null = null,
): Promise<void> {
  for (let seed = 1; seed <= SEEDS_EACH; seed++) {
    const cluster = await createScenarioCluster(seed, shape, trace);
    await play(cluster, seed);
    await finishScenario(cluster);
  }
}
