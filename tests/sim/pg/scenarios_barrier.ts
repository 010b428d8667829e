import { newestEpoch } from "../../../pg/cluster/mod.ts";
import { committedState, type SimPgNode } from "./node.ts";
import { forceSimLeader, type SimScenario, switchTo, THREE } from "./scenario_cluster.ts";
import { killServer } from "./server.ts";
import { cancelWaits } from "./waits.ts";

/** When a primary accepts clients: only after its barrier, and not while it is fenced. */
export const BARRIER_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R20, R24, T5: the postmaster dies while commits wait for standbys",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      cluster.isolate(old);
      await cluster.wait(300);
      killServer(cluster.sim, old);
      await cluster.wait(500);
      cluster.healLinks();
      await cluster.wait(3000);
    },
  },
  {
    name: "R20, T5: a primary restarts with WAL that the standbys' hung disks have not flushed",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      forceSimLeader(cluster, a);
      await cluster.wait(200);
      const { nowMs } = cluster.sim.world;
      for (const standby of [a, b]) standby.diskHungUntilMs = nowMs + 6000;
      await cluster.wait(300);
      killServer(cluster.sim, old);
      await cluster.wait(3500);
      cluster.kill(old);
      await cluster.wait(4000);
    },
  },
  {
    name: "R20, T5: a primary restarts with commits that no standby has, and can't replicate them",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      cluster.propose({ type: "pause", paused: true });
      await cluster.until("the pause", () => committedState(cluster.sim).paused);
      old.portCutUntilMs = Infinity;
      await cluster.wait(300);
      killServer(cluster.sim, old);
      await cluster.until("it is promoted", () => old.proc?.mode === "primary");
      // Longer than the first try of the barrier.
      await cluster.wait(3000);
      cluster.kill(old);
      cluster.propose({ type: "pause", paused: false });
      await cluster.wait(4000);
    },
  },
  {
    name: "R21: the only standby that could confirm the barrier has diverged, and must be cloned first",
    shape: THREE,
    play: async (cluster) => {
      // Node 2 can't be rewound.
      const old = await switchTo(cluster, 2);
      await cluster.wait(1500);
      cluster.isolate(old);
      await cluster.until("a grant", () => committedState(cluster.sim).phase.kind === "granted", 10_000);
      const winner = cluster.primary();
      for (const standby of cluster.standbys()) {
        if (standby !== old) cluster.kill(standby);
      }
      await cluster.wait(300);
      cluster.healLinks();
      // As the leader, the partitioned node would consider the winner silent and start another attempt.
      forceSimLeader(cluster, winner);
      const epoch = newestEpoch(committedState(cluster.sim));
      const clones = cluster.sim.counts.get("clones");
      await cluster.until("a clone that waits for no rule", () => cluster.sim.counts.get("clones") !== clones, 4000);
      await cluster.until("the winner opens", () => cluster.openEpoch() >= epoch, 15_000);
      cluster.expect(cluster.primary() === winner, "Another node was promoted");
    },
  },
  {
    name: "R22: the standby that is promoted has open sessions",
    shape: THREE,
    play: async (cluster) => {
      await cluster.wait(1500);
      cluster.kill(cluster.primary());
      await cluster.until("a grant", () => committedState(cluster.sim).phase.kind === "granted");
      await cluster.wait(40);
      cluster.kill(cluster.primary());
      await cluster.wait(500);
      for (const node of cluster.sim.nodes.values()) cluster.revive(node);
      await cluster.wait(2000);
    },
  },
  {
    name: "R20, R22: the winner has rows that no other node has, and can't replicate them",
    shape: { data: 5, witness: false },
    play: async (cluster) => {
      const old = cluster.primary();
      const [a, ...others] = cluster.standbys();
      if (!a) return;
      for (const standby of others) cluster.cut(old, standby);
      await cluster.wait(300);
      a.portCutUntilMs = Infinity;
      cluster.kill(old);
      await cluster.until("another is promoted", () => [a, ...others].some(({ proc }) => proc?.mode === "primary"));
      await cluster.wait(500);
      cluster.kill(a);
      await cluster.wait(3000);
    },
  },
  {
    name: "R26, T1: waits for synchronous replication are canceled on a partitioned primary",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      cluster.isolate(old);
      for (let i = 0; i < 8; i++) {
        await cluster.wait(100);
        if (old.proc) cancelWaits(cluster.sim, old.proc);
      }
      await cluster.wait(2500);
      cluster.healLinks();
      await cluster.wait(1500);
    },
  },
  {
    name: "R28: a primary keeps committing when it is partitioned together with its synchronous standby",
    shape: { data: 2, witness: true, moreWitnesses: 2 },
    play: async (cluster) => {
      const old = cluster.primary();
      const [a] = cluster.standbys();
      if (!a) return;
      // Two of five nodes have no Raft leader, but the standby still confirms commits.
      cluster.isolate(old, a);
      await cluster.wait(5000);
      const before = cluster.acknowledged();
      await cluster.wait(1500);
      cluster.expect(cluster.acknowledged() > before, "The pair stopped writing");
    },
  },
  {
    name: "R28: an agent dies while it fences its primary, and the restarted agent completes that",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      cluster.propose({ type: "pause", paused: true });
      await cluster.until("the pause", () => committedState(cluster.sim).paused, 3000);
      const strike = (node: SimPgNode): void => {
        cluster.crashAgent(node);
        cluster.revive(node);
      };
      cluster.sim.crashPoint = { kind: "close", after: 2, strike };
      cluster.isolate(old);
      await cluster.until("the agent has crashed", () => cluster.sim.crashPoint === null, 6000);
      cluster.expect(old.proc?.hbaOpen === true, "The primary was already fenced");
      const isClosed = (): boolean => old.proc?.hbaOpen === false;
      await cluster.until("the restarted agent fences the primary", isClosed, 6000);
      cluster.healLinks();
    },
  },
  {
    name: "R28: a primary that has fenced itself accepts connections again only after a barrier",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      const standbys = cluster.standbys();
      cluster.propose({ type: "pause", paused: true });
      await cluster.until("the pause", () => committedState(cluster.sim).paused, 3000);
      cluster.isolate(old);
      await cluster.wait(4500);
      cluster.expect(old.proc?.hbaOpen === false, "The primary has not fenced itself");
      // The primary reaches the leader again before its standbys stream.
      for (const standby of standbys) killServer(cluster.sim, standby);
      old.portCutUntilMs = Infinity;
      cluster.healLinks();
      await cluster.wait(1500);
      cluster.kill(old);
      cluster.propose({ type: "pause", paused: false });
      await cluster.wait(3000);
    },
  },
  {
    name: "T17, R20: the only standby that could confirm the barrier must be rewound first",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      cluster.isolate(old);
      await cluster.wait(500);
      cluster.kill(old);
      cluster.healLinks();
      await cluster.until("the second primary opens", () => cluster.openEpoch() > 1, 8000);
      cluster.kill(cluster.primary());
      cluster.revive(old);
      await cluster.until("the third primary opens", () => cluster.openEpoch() > 2, 15_000);
    },
  },
];
