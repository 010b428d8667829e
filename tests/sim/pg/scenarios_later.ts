import { newestEpoch, NO_TAGS } from "../../../pg/cluster/mod.ts";
import { startPgSimClients } from "./clients.ts";
import { isFullyReplicated, leaveWhenFree, promoteByHand, setCrashPoint } from "./faults.ts";
import { committedState, hasWholeCopy, type SimPgNode } from "./node.ts";
import { SLOW_LOOK_MS } from "./postgres.ts";
import { forceSimLeader, type ScenarioCluster, type SimScenario } from "./scenario_cluster.ts";
import { killServer, orphanServer } from "./server.ts";
import { cancelWaits } from "./waits.ts";
import { timelineOf } from "./wal.ts";

const THREE = { data: 3, witness: false };
const TWO = { data: 2, witness: true };

/** Enough clients that a commit hits even the shortest window. */
const MANY_CLIENTS = 40;

/** Makes a node the primary, and waits until all others stream from it. */
async function switchTo(cluster: ScenarioCluster, id: number): Promise<SimPgNode> {
  const node = cluster.node(id);
  if (cluster.primary() === node) return node;
  const epoch = cluster.openEpoch();
  cluster.propose({ type: "switchover", epoch, target: id });
  await cluster.until(
    `node ${id} is the primary`,
    () => cluster.openEpoch() > epoch && cluster.primary() === node && isFullyReplicated(cluster.sim),
  );
  return node;
}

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

/** More scenarios, mostly for R18 and later rules. */
export const LATER_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R4: both standbys discard their copies, and an agent and the primary die meanwhile",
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
      await cluster.until("a copy is deleted", () => standbys.some(({ disk }) => disk.kind === "empty"));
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
    name: "R18: the rule changes and the primary dies in between",
    shape: { data: 4, witness: false },
    play: async (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      cluster.propose({ type: "leave", id: a.id });
      await cluster.until("two rules", () => committedState(cluster.sim).rules.length > 1, 3000);
      cluster.isolate(cluster.primary(), a);
      await cluster.wait(2500);
      cluster.healLinks();
      leaveWhenFree(cluster.sim, a);
      await cluster.wait(8000);
    },
  },
  {
    name: "R18: a walsender that is late lets commits go by the list of before",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      const { sim } = cluster;
      startPgSimClients(sim, MANY_CLIENTS);
      const task = { type: "tags", id: b.id } as const;
      cluster.propose({ ...task, tags: { ...NO_TAGS, nosync: true } });
      const rules = (): number => committedState(sim).rules.length;
      await cluster.until("a second rule", () => rules() > 1);
      const late = [...old.proc?.senders ?? []].find(({ standby }) => standby === b);
      const { list } = late ?? {};
      // Keep this walsender on the old list for as long as it lives.
      const isProved = (): boolean => {
        if (late && list) late.list = list;
        return old.agent?.step === "retire_rules";
      };
      await cluster.until("the barrier", isProved);
      a.diskHungUntilMs = sim.world.nowMs + 500;
      await cluster.until("the rule before is retired", () => {
        if (late && list) late.list = list;
        return rules() === 1;
      });
      cluster.kill(old);
      cluster.kill(b);
      await cluster.wait(5000);
    },
  },
  {
    name: "R20, R24, T5: commits wait, and the postmaster dies",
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
    name: "R20, T5: nobody else holds what a restarted primary has",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      forceSimLeader(cluster, a);
      await cluster.wait(200);
      const { nowMs } = cluster.sim.world;
      for (const one of [a, b]) one.diskHungUntilMs = nowMs + 6000;
      await cluster.wait(300);
      killServer(cluster.sim, old);
      await cluster.wait(3500);
      cluster.kill(old);
      await cluster.wait(4000);
    },
  },
  {
    name: "R20, T5: a primary restarts with commits that no standby has, and can't pass them on",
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
    name: "R21: who diverged must be cloned, and is the only one who can hold",
    shape: THREE,
    play: async (cluster) => {
      // Node 2 can't be rewound.
      const old = await switchTo(cluster, 2);
      await cluster.wait(1500);
      cluster.isolate(old);
      await cluster.until("a grant", () => committedState(cluster.sim).phase.kind === "granted", 10_000);
      const winner = cluster.primary();
      for (const one of cluster.standbys()) {
        if (one !== old) cluster.kill(one);
      }
      await cluster.wait(300);
      cluster.healLinks();
      // As the leader, the partitioned node would consider the winner silent and start another attempt.
      forceSimLeader(cluster, winner);
      const epoch = newestEpoch(committedState(cluster.sim));
      const clones = cluster.sim.counts.get("clones");
      await cluster.until("a clone that waits for no rule", () => cluster.sim.counts.get("clones") !== clones, 4000);
      await cluster.until("they go on", () => cluster.openEpoch() >= epoch, 15_000);
      cluster.expect(cluster.primary() === winner, "Another won");
    },
  },
  {
    name: "R22: sessions sit on the standby that is promoted",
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
    name: "R20, R22: the winner has rows that nobody else has, and can't pass them on",
    shape: { data: 5, witness: false },
    play: async (cluster) => {
      const old = cluster.primary();
      const [a, ...others] = cluster.standbys();
      if (!a) return;
      for (const one of others) cluster.cut(old, one);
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
    name: "R26, T1: waits are cancelled on a primary that is cut off",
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
    name: "R28: primary and standby are cut off together, and go on",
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
    name: "R12, R15: an agent dies between its note and telling the server",
    shape: THREE,
    play: async (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      setCrashPoint(cluster.sim, "follow", 1);
      killServer(cluster.sim, a);
      await cluster.until("it died", () => cluster.sim.crashPoint === null, 5000);
      await cluster.wait(6000);
    },
  },
  {
    name: "R28: an agent dies while it closes, and the next one does it",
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
      await cluster.until("it died", () => cluster.sim.crashPoint === null, 6000);
      cluster.expect(old.proc?.hbaOpen === true, "It had closed itself already");
      const isClosed = (): boolean => old.proc?.hbaOpen === false;
      await cluster.until("the next one closes", isClosed, 6000);
      cluster.healLinks();
    },
  },
  {
    name: "R28: a primary that closed itself opens behind a barrier only",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      const standbys = cluster.standbys();
      cluster.propose({ type: "pause", paused: true });
      await cluster.until("the pause", () => committedState(cluster.sim).paused, 3000);
      cluster.isolate(old);
      await cluster.wait(4500);
      cluster.expect(old.proc?.hbaOpen === false, "It has not closed itself");
      // The primary reaches the leader again before its standbys stream.
      for (const one of standbys) killServer(cluster.sim, one);
      old.portCutUntilMs = Infinity;
      cluster.healLinks();
      await cluster.wait(1500);
      cluster.kill(old);
      cluster.propose({ type: "pause", paused: false });
      await cluster.wait(3000);
    },
  },
  {
    name: "R29: a rewind dies in the middle",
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
      await cluster.until("it died", () => cluster.sim.crashPoint === null);
      await cluster.wait(4000);
    },
  },
  {
    name: "R31: an operator gives up what nobody can cover",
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
      cluster.expect(cluster.openEpoch() <= 1, "One of three took over alone");
    },
  },
  {
    name: "R31: only a clone that has not entered is left, and it is taken",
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
      cluster.expect(!isKnown(), "It has entered already");
      cluster.propose({ type: "tags", id: old.id, tags: { ...NO_TAGS, nofailover: true } });
      cluster.kill(old);
      cluster.revive(old);
      const isSealed = (): boolean =>
        committedState(cluster.sim).phase.kind === "sealing" && old.proc?.mode === "standby";
      await cluster.until("the old primary seals", isSealed);
      promoteByHand(cluster.sim, old);
      cluster.revive(other);
      await cluster.wait(2000);
      cluster.expect(cluster.openEpoch() <= 1, "Rows were given up unasked");
      cluster.expect(!isKnown(), "It entered without an epoch");
    },
  },
  {
    name: "R32: a switchover loses nothing, and its target gets it",
    shape: THREE,
    play: async (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      const epoch = cluster.openEpoch();
      const old = cluster.primary();
      const { incarnation } = old.saved;
      cluster.propose({ type: "switchover", epoch, target: a.id });
      await cluster.until("the next epoch", () => cluster.openEpoch() > epoch, 4000);
      cluster.expect(cluster.primary() === a, "Another than the target won");
      await cluster.wait(1500);
      cluster.expect(
        old.saved.incarnation === incarnation && old.agent?.isCopying === false,
        "A switchover cost the old primary a clone",
      );
    },
  },
  {
    name: "R32: the target dies, and the old primary goes on",
    shape: THREE,
    play: async (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      const epoch = cluster.openEpoch();
      cluster.propose({ type: "switchover", epoch, target: a.id });
      await cluster.until("the attempt", () => committedState(cluster.sim).phase.kind === "sealing", 4000);
      cluster.kill(a);
      await cluster.until("somebody opens", () => cluster.openEpoch() > epoch, 8000);
    },
  },
  {
    name: "R33: a promotion without a grant ends at once",
    shape: THREE,
    play: async (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      const before = timelineOf(a.disk.wal);
      promoteByHand(cluster.sim, a);
      cluster.expect(timelineOf(a.disk.wal) > before, "Nothing was promoted");
      // It takes two observations, and each may be slow.
      await cluster.wait(2 * SLOW_LOOK_MS + 50);
      cluster.expect(a.proc?.mode !== "primary", "It was left running");
      await cluster.wait(3000);
      cluster.expect(cluster.openEpoch() === 1, "It cost the epoch");
    },
  },
  {
    name: "R6: of two the standby's agent restarts, and they go on together",
    shape: TWO,
    play: async (cluster) => {
      const [other] = cluster.standbys();
      if (!other) return;
      cluster.crashAgent(other);
      await cluster.wait(2000);
      const isIn = committedState(cluster.sim).rules.every(({ required }) => required === 1);
      cluster.expect(isIn, "A standby that streams was left out");
      cluster.revive(other);
      await cluster.wait(1000);
      cluster.kill(cluster.primary());
      await cluster.until("the standby takes over", () => cluster.openEpoch() > 1, 5000);
    },
  },
  {
    name: "R6: of two the survivor goes on alone, and the other covers nothing",
    shape: TWO,
    play: async (cluster) => {
      const [other] = cluster.standbys();
      if (!other) return;
      cluster.kill(other);
      await cluster.until("alone", () => committedState(cluster.sim).rules.at(-1)?.required === 0);
      const before = cluster.acknowledged();
      await cluster.wait(1500);
      cluster.expect(cluster.acknowledged() > before, "The survivor waits");
      cluster.kill(cluster.primary());
      cluster.revive(other);
      await cluster.wait(4000);
      cluster.expect(cluster.openEpoch() <= 1, "Who lacks commits took over");
    },
  },
  {
    name: "T17, R20: who must be rewound is all that is left for the barrier",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      cluster.isolate(old);
      await cluster.wait(500);
      cluster.kill(old);
      cluster.healLinks();
      await cluster.until("the second opens", () => cluster.openEpoch() > 1, 8000);
      cluster.kill(cluster.primary());
      cluster.revive(old);
      await cluster.until("the third opens", () => cluster.openEpoch() > 2, 15_000);
    },
  },
  {
    name: "R2, R29: the next primary dies while the former one is half rewound",
    shape: THREE,
    play: async (cluster) => {
      const old = await loseDivergedPrimary(cluster);
      const [epoch, second] = [cluster.openEpoch(), cluster.primary()];
      cluster.revive(old);
      await cluster.until("it loses its data", () => old.disk.marker !== null, 8000);
      cluster.kill(second);
      await cluster.until("a third opens", () => cluster.openEpoch() > epoch, 15_000);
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
      await cluster.until("a third opens", () => cluster.openEpoch() > epoch, 15_000);
    },
  },
  {
    name: "R29: no commit rests on a rewound copy before it is consistent",
    shape: THREE,
    play: async (cluster) => {
      cluster.sim.rewindFailure = 0;
      const old = await loseDivergedPrimary(cluster);
      cluster.revive(old);
      await cluster.until("the first is rewound", () => old.saved.rewound > 0, 8000);
      old.disk.consistentLsn = Infinity;
      const hasStream = (): boolean => Boolean(old.proc?.receiver);
      await cluster.until("the first streams", hasStream, 8000);
      const [third] = cluster.standbys().filter((node) => node !== old);
      if (third) cluster.cut(cluster.primary(), third);
      await cluster.wait(100);
      const before = cluster.acknowledged();
      await cluster.wait(1500);
      cluster.expect(cluster.acknowledged() === before, "A commit rests on it");
      old.disk.consistentLsn = 0;
      const counts = (): boolean => cluster.acknowledged() > before;
      await cluster.until("a commit rests on it", counts, 8000);
    },
  },
];
