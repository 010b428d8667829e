import { newestEpoch, NO_TAGS } from "../../../pg/cluster/mod.ts";
import { loseDirectory, setCrashPoint } from "./faults.ts";
import { committedState, type SimPgNode } from "./node.ts";
import { forceSimLeader, type SimScenario, THREE } from "./scenario_cluster.ts";
import { killServer, orphanServer, startSimServer } from "./server.ts";
import { timelineOf } from "./wal.ts";

/** The `application_name` that a standby had in an earlier epoch. */
function nameBefore({ id, saved }: SimPgNode, epoch: number): string {
  return `pgraft_${id}_${(saved.incarnation ?? 0).toString(36)}_${epoch}`;
}

/** Choosing a new primary when the old one is lost. */
export const FAILOVER_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R1: the winner dies just after its grant is committed",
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
    name: "R2, R12, T13: a standby still streams from a primary that the leader can't reach",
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
    name: "R3, R15: a standby without an agent streams a later epoch with its old conninfo",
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
      await cluster.until("a switchover back", () => cluster.openEpoch() > next);
      a.disk.conninfo = { upstream: first.id, name: nameBefore(a, epoch) };
      startSimServer(cluster.sim, a);
      await cluster.until("the standby streams", () => Boolean(a.proc?.receiver));
      cluster.isolate(b);
      await cluster.wait(400);
      cluster.healLinks();
      cluster.kill(first);
      cluster.revive(a);
      await cluster.wait(3000);
    },
  },
  {
    name: "R12, R25: the system starts a standby just as its node is being sealed",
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
      await cluster.until("a new primary opens", () => cluster.openEpoch() > 1, 8000);
      cluster.healLinks();
      await cluster.wait(2000);
    },
  },
  {
    name:
      "R3, R14: a standby that has streamed an epoch unknown to its agent covers it when the primary's disk is lost",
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
      cluster.expect(b.saved.epoch === 1, "The standby's agent has learned of that epoch");
      const epoch = newestEpoch(committedState(cluster.sim));
      loseDirectory(cluster.sim, old);
      cluster.isolate(old);
      await cluster.wait(4000);
      cluster.revive(b);
      await cluster.until("a new primary opens", () => cluster.openEpoch() > epoch, 8000);
      cluster.expect(cluster.primary() === a, "The wrong standby was promoted");
    },
  },
  {
    name: "R7, R8: a restart of the primary's agent causes no failover",
    shape: THREE,
    play: async (cluster) => {
      const primary = cluster.primary();
      cluster.crashAgent(primary);
      await cluster.wait(2000);
      const before = cluster.acknowledged();
      cluster.revive(primary);
      await cluster.wait(2500);
      cluster.expect(cluster.openEpoch() === 1, "The restart caused a failover");
      cluster.expect(cluster.acknowledged() > before, "Writes did not resume");
    },
  },
  {
    name: "R7: a dead primary is replaced before the agent's grace period ends",
    shape: THREE,
    play: async (cluster) => {
      cluster.kill(cluster.primary());
      await cluster.until("the next epoch", () => cluster.openEpoch() > 1, 2500);
    },
  },
  {
    name: "R16: a standby tagged nofailover has the most WAL, so the winner catches up from it",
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
      cluster.expect(cluster.primary() !== a, "The standby tagged nofailover was promoted");
    },
  },
  {
    name: "R14, R16: the winner catches up on an epoch that it has never seen",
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
      await cluster.until("the old primary is promoted again", () => cluster.openEpoch() === 2);
      await cluster.wait(700);
      cluster.kill(old);
      cluster.healLinks();
      await cluster.until("the other is the primary", () => cluster.openEpoch() > 2, 10_000);
      cluster.expect(cluster.primary() === b, "The standby tagged nofailover was promoted");
    },
  },
  {
    name: "R12, T12: the standby with the most WAL has replayed the least",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      const [a, b] = cluster.standbys();
      if (!a?.proc || !b) return;
      a.proc.replayHeldUntilMs = cluster.sim.world.nowMs + 3000;
      await cluster.wait(300);
      cluster.cut(old, b);
      await cluster.wait(300);
      cluster.kill(old);
      await cluster.until("the next epoch", () => cluster.openEpoch() > 1);
    },
  },
  {
    name: "R10, R17: the winner restarts between its promotion and the announcement",
    shape: THREE,
    play: async (cluster) => {
      const standbys = cluster.standbys();
      cluster.kill(cluster.primary());
      await cluster.until("a promotion", () => standbys.some(({ proc }) => proc?.mode === "primary"));
      const winner = cluster.primary();
      cluster.kill(winner);
      cluster.revive(winner);
      await cluster.until("the next epoch", () => cluster.openEpoch() > 1);
    },
  },
  {
    name: "R23: backends outlive their postmaster",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      orphanServer(cluster.sim, old);
      await cluster.until("the next epoch", () => cluster.openEpoch() > 1, 5000);
    },
  },
  {
    name: "R12, R15: an agent dies between saving its new upstream and applying it",
    shape: THREE,
    play: async (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      setCrashPoint(cluster.sim, "follow", 1);
      killServer(cluster.sim, a);
      await cluster.until("the agent has crashed", () => cluster.sim.crashPoint === null, 5000);
      await cluster.wait(6000);
    },
  },
];
