import { newestEpoch, NO_TAGS } from "../../../pg/cluster/mod.ts";
import { startPgSimClients } from "./clients.ts";
import { leaveWhenFree, promoteByHand, setCrashPoint } from "./faults.ts";
import { committedState, type SimPgNode } from "./node.ts";
import { SLOW_LOOK_MS } from "./observe.ts";
import { forceSimLeader, type SimScenario } from "./scenario_cluster.ts";
import { killServer, orphanServer } from "./server.ts";
import { cancelWaits } from "./waits.ts";
import { timelineOf } from "./wal.ts";

const THREE = { data: 3, witness: false };
const TWO = { data: 2, witness: true };

/** Enough clients that a commit hits even the shortest window. */
const MANY_CLIENTS = 40;

/** More scenarios, mostly for R18 and later rules. */
export const LATER_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R18: the rule changes and the primary dies in between",
    shape: { data: 4, witness: false },
    play: (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      cluster.propose({ type: "leave", id: a.id });
      cluster.until("two rules", () => committedState(cluster.sim).rules.length > 1, 3000);
      cluster.isolate(cluster.primary(), a);
      cluster.wait(2500);
      cluster.healLinks();
      leaveWhenFree(cluster.sim, a);
      cluster.wait(8000);
    },
  },
  {
    name: "R18: a walsender that is late lets commits go by the list of before",
    shape: THREE,
    play: (cluster) => {
      const old = cluster.primary();
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      const { sim } = cluster;
      startPgSimClients(sim, MANY_CLIENTS);
      const order = { type: "tags", id: b.id } as const;
      cluster.propose({ ...order, tags: { ...NO_TAGS, nosync: true } });
      const rules = (): number => committedState(sim).rules.length;
      cluster.until("a second rule", () => rules() > 1);
      const late = [...old.proc?.senders ?? []].find(({ standby }) => standby === b);
      const { list } = late ?? {};
      // Keep this walsender on the old list for as long as it lives.
      const isProved = (): boolean => {
        if (late && list) late.list = list;
        return old.agent?.barrier === committedState(sim).rules.at(-1)?.number;
      };
      cluster.until("the barrier", isProved);
      a.diskHungUntilMs = sim.world.nowMs + 500;
      cluster.until("the rule before is retired", () => {
        if (late && list) late.list = list;
        return rules() === 1;
      });
      cluster.kill(old);
      cluster.kill(b);
      cluster.wait(5000);
    },
  },
  {
    name: "R20, R24, T5: commits wait, and the postmaster dies",
    shape: THREE,
    play: (cluster) => {
      const old = cluster.primary();
      cluster.isolate(old);
      cluster.wait(300);
      killServer(cluster.sim, old);
      cluster.wait(500);
      cluster.healLinks();
      cluster.wait(3000);
    },
  },
  {
    name: "R20, T5: nobody else holds what a restarted primary has",
    shape: THREE,
    play: (cluster) => {
      const old = cluster.primary();
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      forceSimLeader(cluster, a);
      cluster.wait(200);
      const { nowMs } = cluster.sim.world;
      for (const one of [a, b]) one.diskHungUntilMs = nowMs + 6000;
      cluster.wait(300);
      killServer(cluster.sim, old);
      cluster.wait(3500);
      cluster.kill(old);
      cluster.wait(4000);
    },
  },
  {
    name: "R21: who diverged must be cloned, and is the only one who can hold",
    shape: THREE,
    play: (cluster) => {
      // Node 2 can't be rewound.
      const old = cluster.node(2);
      const first = cluster.openEpoch();
      if (cluster.primary() !== old) {
        cluster.propose({ type: "handover", epoch: first, target: old.id });
        cluster.until("node 2 is the primary", () => cluster.openEpoch() > first && cluster.primary() === old);
        cluster.wait(1500);
      }
      cluster.isolate(old);
      cluster.until("a grant", () => committedState(cluster.sim).phase.kind === "granted", 10_000);
      const winner = cluster.primary();
      for (const one of cluster.standbys()) {
        if (one !== old) cluster.kill(one);
      }
      cluster.wait(300);
      cluster.healLinks();
      // As the leader, the partitioned node would consider the winner silent and start another attempt.
      forceSimLeader(cluster, winner);
      const epoch = newestEpoch(committedState(cluster.sim));
      cluster.until("they go on", () => cluster.openEpoch() >= epoch, 15_000);
      cluster.expect(cluster.primary() === winner, "Another won");
    },
  },
  {
    name: "R22: sessions sit on the standby that is promoted",
    shape: THREE,
    play: (cluster) => {
      cluster.wait(1500);
      cluster.kill(cluster.primary());
      cluster.until("a grant", () => committedState(cluster.sim).phase.kind === "granted");
      cluster.wait(40);
      cluster.kill(cluster.primary());
      cluster.wait(500);
      for (const node of cluster.sim.nodes.values()) cluster.revive(node);
      cluster.wait(2000);
    },
  },
  {
    name: "R23: backends outlive their postmaster",
    shape: THREE,
    play: (cluster) => {
      const old = cluster.primary();
      orphanServer(cluster.sim, old);
      cluster.until("the next epoch", () => cluster.openEpoch() > 1, 5000);
    },
  },
  {
    name: "R26, T1: waits are cancelled on a primary that is cut off",
    shape: THREE,
    play: (cluster) => {
      const old = cluster.primary();
      cluster.isolate(old);
      for (let i = 0; i < 8; i++) {
        cluster.wait(100);
        if (old.proc) cancelWaits(cluster.sim, old.proc);
      }
      cluster.wait(2500);
      cluster.healLinks();
      cluster.wait(1500);
    },
  },
  {
    name: "R28: primary and standby are cut off together, and go on",
    shape: { data: 2, witness: true, moreWitnesses: 2 },
    play: (cluster) => {
      const old = cluster.primary();
      const [a] = cluster.standbys();
      if (!a) return;
      // Two of five nodes have no Raft leader, but the standby still confirms commits.
      cluster.isolate(old, a);
      cluster.wait(5000);
      const before = cluster.acknowledged();
      cluster.wait(1500);
      cluster.expect(cluster.acknowledged() > before, "The pair stopped writing");
    },
  },
  {
    name: "R12, R15: an agent dies between its note and telling the server",
    shape: THREE,
    play: (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      setCrashPoint(cluster.sim, "follow", 2);
      killServer(cluster.sim, a);
      cluster.until("it died", () => cluster.sim.crashPoint === null, 5000);
      cluster.wait(6000);
    },
  },
  {
    name: "R28: an agent dies while it closes, and the next one does it",
    shape: THREE,
    play: (cluster) => {
      const old = cluster.primary();
      cluster.propose({ type: "pause", paused: true });
      cluster.until("the pause", () => committedState(cluster.sim).paused, 3000);
      const strike = (node: SimPgNode): void => {
        cluster.crashAgent(node);
        cluster.revive(node);
      };
      cluster.sim.crashPoint = { kind: "close", after: 1, strike };
      cluster.isolate(old);
      cluster.until("it died", () => cluster.sim.crashPoint === null, 6000);
      cluster.expect(old.proc?.hbaOpen === true, "It had closed itself already");
      const isClosed = (): boolean => old.proc?.hbaOpen === false;
      cluster.until("the next one closes", isClosed, 6000);
      cluster.healLinks();
    },
  },
  {
    name: "R28: a primary that closed itself opens behind a barrier only",
    shape: THREE,
    play: (cluster) => {
      const old = cluster.primary();
      const standbys = cluster.standbys();
      cluster.propose({ type: "pause", paused: true });
      cluster.until("the pause", () => committedState(cluster.sim).paused, 3000);
      cluster.isolate(old);
      cluster.wait(4500);
      cluster.expect(old.proc?.hbaOpen === false, "It has not closed itself");
      // The primary reaches the leader again before its standbys stream.
      for (const one of standbys) killServer(cluster.sim, one);
      for (const one of standbys) one.frozenUntilMs = 0;
      cluster.healLinks();
      cluster.wait(60);
      cluster.kill(old);
      cluster.propose({ type: "pause", paused: false });
      cluster.wait(3000);
    },
  },
  {
    name: "R29: a rewind dies in the middle",
    shape: THREE,
    play: (cluster) => {
      const old = cluster.primary();
      cluster.isolate(old);
      cluster.wait(300);
      cluster.until("the next epoch", () => cluster.openEpoch() > 1, 10_000);
      setCrashPoint(cluster.sim, "rewind", 12);
      cluster.healLinks();
      cluster.wait(4000);
    },
  },
  {
    name: "R31: an operator gives up what nobody can cover",
    shape: THREE,
    play: (cluster) => {
      const [a, b] = cluster.standbys();
      if (!a || !b) return;
      cluster.kill(cluster.primary());
      cluster.kill(b);
      const other = a;
      cluster.wait(300);
      for (const node of [other]) cluster.revive(node);
      cluster.wait(1000);
      cluster.expect(cluster.openEpoch() <= 1, "One of three took over alone");
    },
  },
  {
    name: "R31: only a clone that has not entered is left, and it is taken",
    shape: TWO,
    play: (cluster) => {
      const old = cluster.primary();
      const [other] = cluster.standbys();
      if (!other) return;
      const known = committedState(cluster.sim).members.get(other.id)?.incarnation;
      promoteByHand(cluster.sim, other);
      const isCloned = (): boolean => {
        const { incarnation } = other.saved;
        return incarnation !== known && other.disk.marker === null;
      };
      cluster.until("a clone", isCloned);
      cluster.crashAgent(other);
      const isKnown = (): boolean => committedState(cluster.sim).members.get(other.id)?.incarnation !== known;
      cluster.expect(!isKnown(), "It has entered already");
      cluster.propose({ type: "tags", id: old.id, tags: { ...NO_TAGS, nofailover: true } });
      cluster.kill(old);
      cluster.revive(old);
      const isSealed = (): boolean =>
        committedState(cluster.sim).phase.kind === "sealing" && old.proc?.mode === "standby";
      cluster.until("the old primary seals", isSealed);
      promoteByHand(cluster.sim, old);
      cluster.revive(other);
      cluster.wait(2000);
      cluster.expect(cluster.openEpoch() <= 1, "Rows were given up unasked");
      cluster.expect(!isKnown(), "It entered without a reign");
    },
  },
  {
    name: "R32: a switchover loses nothing, and its target gets it",
    shape: THREE,
    play: (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      const epoch = cluster.openEpoch();
      const old = cluster.primary();
      const { incarnation } = old.saved;
      cluster.propose({ type: "handover", epoch, target: a.id });
      cluster.until("the next epoch", () => cluster.openEpoch() > epoch, 4000);
      cluster.expect(cluster.primary() === a, "Another than the target won");
      cluster.wait(1500);
      cluster.expect(
        old.saved.incarnation === incarnation && old.agent?.job === null,
        "A switchover cost the old primary a clone",
      );
    },
  },
  {
    name: "R32: the target dies, and the old primary goes on",
    shape: THREE,
    play: (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      const epoch = cluster.openEpoch();
      cluster.propose({ type: "handover", epoch, target: a.id });
      cluster.until("the attempt", () => committedState(cluster.sim).phase.kind === "sealing", 4000);
      cluster.kill(a);
      cluster.until("somebody opens", () => cluster.openEpoch() > epoch, 8000);
    },
  },
  {
    name: "R33: a promotion without a grant ends at once",
    shape: THREE,
    play: (cluster) => {
      const [a] = cluster.standbys();
      if (!a) return;
      const before = timelineOf(a.disk.wal);
      promoteByHand(cluster.sim, a);
      cluster.expect(timelineOf(a.disk.wal) > before, "Nothing was promoted");
      // It takes two observations, and each may be slow.
      cluster.wait(2 * SLOW_LOOK_MS + 50);
      cluster.expect(a.proc?.mode !== "primary", "It was left running");
      cluster.wait(3000);
      cluster.expect(cluster.openEpoch() === 1, "It cost the reign");
    },
  },
  {
    name: "R6: of two the standby's agent restarts, and they go on together",
    shape: TWO,
    play: (cluster) => {
      const [other] = cluster.standbys();
      if (!other) return;
      cluster.crashAgent(other);
      cluster.wait(2000);
      const isIn = committedState(cluster.sim).rules.every(({ required }) => required === 1);
      cluster.expect(isIn, "A standby that streams was left out");
      cluster.revive(other);
      cluster.wait(1000);
      cluster.kill(cluster.primary());
      cluster.until("the standby takes over", () => cluster.openEpoch() > 1, 5000);
    },
  },
  {
    name: "R6: of two the survivor goes on alone, and the other covers nothing",
    shape: TWO,
    play: (cluster) => {
      const [other] = cluster.standbys();
      if (!other) return;
      cluster.kill(other);
      cluster.until("alone", () => committedState(cluster.sim).rules.at(-1)?.required === 0);
      const before = cluster.acknowledged();
      cluster.wait(1500);
      cluster.expect(cluster.acknowledged() > before, "The survivor waits");
      cluster.kill(cluster.primary());
      cluster.revive(other);
      cluster.wait(4000);
      cluster.expect(cluster.openEpoch() <= 1, "Who lacks commits took over");
    },
  },
  {
    name: "T17, R20: who must be rewound is all that is left for the barrier",
    shape: THREE,
    play: (cluster) => {
      const old = cluster.primary();
      cluster.isolate(old);
      cluster.wait(500);
      cluster.kill(old);
      cluster.healLinks();
      cluster.until("the second opens", () => cluster.openEpoch() > 1, 8000);
      cluster.kill(cluster.primary());
      cluster.revive(old);
      cluster.until("the third opens", () => cluster.openEpoch() > 2, 15_000);
    },
  },
  {
    name: "R2, R29: the next primary dies while the former one is half rewound",
    shape: THREE,
    play: (cluster) => {
      const old = cluster.primary();
      cluster.isolate(old);
      cluster.wait(500);
      cluster.kill(old);
      cluster.healLinks();
      cluster.until("the second opens", () => cluster.openEpoch() > 1, 8000);
      const [epoch, second] = [cluster.openEpoch(), cluster.primary()];
      cluster.revive(old);
      cluster.until("it loses its data", () => old.disk.marker !== null, 8000);
      cluster.kill(second);
      cluster.until("a third opens", () => cluster.openEpoch() > epoch, 15_000);
    },
  },
  {
    name: "R29: no commit rests on a rewound copy before it is consistent",
    shape: THREE,
    play: (cluster) => {
      cluster.sim.rewindFailure = 0;
      // Node 2 can't be rewound.
      const old = cluster.node(3);
      const first = cluster.openEpoch();
      cluster.propose({ type: "handover", epoch: first, target: old.id });
      cluster.until("node 3 is the primary", () => cluster.openEpoch() > 0 && cluster.primary() === old);
      cluster.isolate(old);
      cluster.wait(500);
      cluster.kill(old);
      cluster.healLinks();
      cluster.until("another opens", () => cluster.openEpoch() > 0 && cluster.primary() !== old, 8000);
      cluster.revive(old);
      cluster.until("the first is rewound", () => old.saved.rewound > 0, 8000);
      old.disk.consistentLsn = Infinity;
      const hasStream = (): boolean => Boolean(old.proc?.receiver);
      cluster.until("the first streams", hasStream, 8000);
      const [third] = cluster.standbys().filter((node) => node !== old);
      if (third) cluster.cut(cluster.primary(), third);
      cluster.wait(100);
      const before = cluster.acknowledged();
      cluster.wait(1500);
      cluster.expect(cluster.acknowledged() === before, "A commit rests on it");
      old.disk.consistentLsn = 0;
      const counts = (): boolean => cluster.acknowledged() > before;
      cluster.until("a commit rests on it", counts, 8000);
    },
  },
];
