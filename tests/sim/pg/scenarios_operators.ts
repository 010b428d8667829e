import { NO_TAGS } from "../../../pg/cluster/mod.ts";
import { promoteByHand } from "./faults.ts";
import { committedState, hasWholeCopy } from "./node.ts";
import { SLOW_LOOK_MS } from "./postgres.ts";
import { type SimScenario, THREE, TWO } from "./scenario_cluster.ts";
import { timelineOf } from "./wal.ts";

/** Switchovers, promotions by hand, and failovers that need an operator. */
export const OPERATORS_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R14, R17, T27: a partitioned standby is promoted by hand, and then reconnects",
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
      cluster.expect(cluster.sim.nodes.get(a.id)?.proc?.epoch !== -1, "The manually promoted server is still running");
    },
  },
  {
    name: "R12, R32: the primary's agent dies in a switchover, and its standbys still stream",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      cluster.propose({ type: "switchover", epoch: cluster.openEpoch(), target: null });
      await cluster.until("the attempt", () => committedState(cluster.sim).phase.kind === "sealing");
      cluster.crashAgent(old);
      await cluster.until("the next epoch", () => cluster.openEpoch() > 1);
    },
  },
  {
    name: "R31: the only survivor of three is not promoted automatically",
    shape: THREE,
    play: async (cluster) => {
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      cluster.kill(cluster.primary());
      cluster.kill(b);
      const other = a;
      await cluster.wait(300);
      for (const node of [other]) cluster.revive(node);
      await cluster.wait(1000);
      cluster.expect(cluster.openEpoch() <= 1, "The only survivor was promoted");
    },
  },
  {
    name: "R31: an unregistered clone is the only data directory left, and is not promoted automatically",
    shape: TWO,
    play: async (cluster) => {
      const old = cluster.primary();
      const [other] = cluster.standbys();
      if (!other) return;
      const known = committedState(cluster.sim).members.get(other.id)?.incarnation;
      promoteByHand(cluster.sim, other);
      const isCloned = (): boolean => {
        return other.saved.incarnation !== known && hasWholeCopy(other);
      };
      await cluster.until("a clone", isCloned);
      cluster.crashAgent(other);
      const isKnown = (): boolean => committedState(cluster.sim).members.get(other.id)?.incarnation !== known;
      cluster.expect(!isKnown(), "The clone is already registered");
      cluster.propose({ type: "tags", id: old.id, tags: { ...NO_TAGS, nofailover: true } });
      cluster.kill(old);
      cluster.revive(old);
      const isSealed = (): boolean =>
        committedState(cluster.sim).phase.kind === "sealing" && old.proc?.mode === "standby";
      await cluster.until("the old primary seals", isSealed);
      promoteByHand(cluster.sim, old);
      cluster.revive(other);
      await cluster.wait(2000);
      cluster.expect(cluster.openEpoch() <= 1, "Commits were lost without a forced failover");
      cluster.expect(!isKnown(), "The clone was registered without a primary");
    },
  },
  {
    name: "R32: a switchover promotes its target, and the former primary needs no clone",
    shape: THREE,
    play: async (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      const epoch = cluster.openEpoch();
      const old = cluster.primary();
      const { incarnation } = old.saved;
      cluster.propose({ type: "switchover", epoch, target: a.id });
      await cluster.until("the next epoch", () => cluster.openEpoch() > epoch, 4000);
      cluster.expect(cluster.primary() === a, "A node other than the target was promoted");
      await cluster.wait(1500);
      cluster.expect(
        old.saved.incarnation === incarnation && old.agent?.isCopying === false,
        "A switchover cost the old primary a clone",
      );
    },
  },
  {
    name: "R32: a switchover whose target dies still ends with a primary",
    shape: THREE,
    play: async (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      const epoch = cluster.openEpoch();
      cluster.propose({ type: "switchover", epoch, target: a.id });
      await cluster.until("the attempt", () => committedState(cluster.sim).phase.kind === "sealing", 4000);
      cluster.kill(a);
      await cluster.until("a primary opens", () => cluster.openEpoch() > epoch, 8000);
    },
  },
  {
    name: "R33: a standby that is promoted by hand is stopped at once",
    shape: THREE,
    play: async (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      const before = timelineOf(a.disk.wal);
      promoteByHand(cluster.sim, a);
      cluster.expect(timelineOf(a.disk.wal) > before, "Nothing was promoted");
      // It takes two observations, and each may be slow.
      await cluster.wait(2 * SLOW_LOOK_MS + 50);
      cluster.expect(a.proc?.mode !== "primary", "The manually promoted server is still running");
      await cluster.wait(3000);
      cluster.expect(cluster.openEpoch() === 1, "The manual promotion caused a failover");
    },
  },
];
