import { present } from "../../../base/mod.ts";
import { newestEpoch, NO_TAGS } from "../../../pg/cluster/mod.ts";
import { stopSimAgent } from "./agent.ts";
import { damageWal, loseDirectory, recycleWal, restartOf, setStandbysBlocked } from "./faults.ts";
import { lockCatalog } from "./locks.ts";
import { committedState, isCatalogLocked, type SimPgNode } from "./node.ts";
import type { SimTopology } from "./run.ts";
import { forceSimLeader, type ScenarioCluster, type SimScenario, THREE, TWO } from "./scenario_cluster.ts";
import { killServer } from "./server.ts";
import { endReceiver } from "./streaming.ts";
import { hasWalRecord, truncateWal } from "./wal.ts";

const ONE: SimTopology = { data: 1, witness: false };

function both(cluster: ScenarioCluster): [SimPgNode, SimPgNode] {
  const [a, b] = cluster.standbys();
  return [present(a, "a standby"), present(b, "a second standby")];
}

function isRunningAsPrimary({ proc }: SimPgNode): boolean {
  return proc?.mode === "primary";
}

async function untilLogged(cluster: ScenarioCluster, ms: number): Promise<void> {
  await cluster.wait(100);
  const before = cluster.acknowledged();
  await cluster.until("writes go on", () => cluster.acknowledged() > before, ms);
}

async function untilLocked(cluster: ScenarioCluster): Promise<void> {
  lockCatalog(cluster.sim, cluster.primary(), 30_000);
  await cluster.until("the standbys have the lock", () => cluster.standbys().every(isCatalogLocked));
}

/** Requests a restart once everybody knows a leader, and waits until the server has shut down. */
async function beginRestart(cluster: ScenarioCluster, node: SimPgNode): Promise<void> {
  forceSimLeader(cluster, node);
  await cluster.wait(100);
  cluster.propose(restartOf(cluster.sim, node));
  await cluster.until("it has shut down", () => node.proc === null);
}

function blockReplay(...nodes: SimPgNode[]): void {
  for (const { proc } of nodes) if (proc) proc.isReplayBlocked = true;
}

function epochs(cluster: ScenarioCluster): number {
  return newestEpoch(committedState(cluster.sim));
}

/** Kills the primary right after a flushed position is committed, and damages what it has written since. */
async function damageAboveFlushed(cluster: ScenarioCluster, behind: SimPgNode | null): Promise<SimPgNode> {
  const old = cluster.primary();
  const before = committedState(cluster.sim).flushed;
  await cluster.until("a flushed position", () => committedState(cluster.sim).flushed !== before);
  if (behind) cluster.kill(behind);
  const count = old.disk.wal.records.length;
  await untilLogged(cluster, 1000);
  await cluster.wait(400);
  for (const node of cluster.sim.nodes.values()) cluster.kill(node);
  damageWal(old, count);
  return old;
}

/** What a database in use does: locks, lag, recycled WAL and bad sectors (R37 to R41). */
export const SERVER_FAULTS_SCENARIOS: readonly SimScenario[] = [
  {
    name: "R37: a catalog is locked for 30 s, and no failover starts",
    shape: THREE,
    play: async (cluster) => {
      await untilLocked(cluster);
      await cluster.wait(31_000);
      cluster.expect(epochs(cluster) === 1, "The lock cost the primary its epoch");
    },
  },
  {
    name: "R37: the primary dies with a catalog locked",
    shape: THREE,
    play: async (cluster) => {
      await untilLocked(cluster);
      // A new agent can't ask which slots there are.
      for (const node of cluster.standbys()) {
        cluster.crashAgent(node);
        cluster.revive(node);
      }
      await cluster.wait(1500);
      cluster.kill(cluster.primary());
      await untilLogged(cluster, 5000);
      cluster.expect(epochs(cluster) === 2, "The takeover needed a second attempt");
    },
  },
  {
    name: "R16, R37: the winner must catch up while a catalog is locked",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      const [a, b] = both(cluster);
      cluster.propose({ type: "tags", id: a.id, tags: { ...NO_TAGS, nofailover: true } });
      await cluster.until("the tag", () => committedState(cluster.sim).members.get(a.id)?.tags.nofailover === true);
      cluster.cut(old, b);
      await cluster.wait(300);
      lockCatalog(cluster.sim, old, 30_000);
      await cluster.until("the source admits no login", () => isCatalogLocked(a));
      cluster.kill(old);
      await untilLogged(cluster, 10_000);
    },
  },
  ...[ONE, THREE].flatMap((shape): SimScenario[] => [{
    name: `R37: ${shape.data} of ${shape.data} nodes lose power in a transaction with many subtransactions`,
    shape,
    play: async (cluster) => {
      lockCatalog(cluster.sim, cluster.primary(), 30_000, "overflow");
      await cluster.wait(200);
      for (const node of cluster.sim.nodes.values()) cluster.kill(node);
      for (const node of cluster.sim.nodes.values()) cluster.revive(node);
      await untilLogged(cluster, 8000);
    },
  }, {
    name: `R19: with ${shape.data} database nodes, a promotion fails on the limits that hot standby requires`,
    shape,
    play: async (cluster) => {
      cluster.sim.statesUntilMs.set("prepared locks", Infinity);
      killServer(cluster.sim, cluster.primary());
      await untilLogged(cluster, 5000);
      cluster.expect(epochs(cluster) === 2, "The takeover needed a second attempt");
    },
  }, {
    name: `R20: with ${shape.data} database nodes, a primary opens without transaction IDs`,
    shape,
    play: async (cluster) => {
      cluster.sim.statesUntilMs.set("wraparound", Infinity);
      // A server that answers no query is closed by signals, so its list of standbys must be proven.
      lockCatalog(cluster.sim, cluster.primary(), 30_000, "overflow");
      await cluster.wait(200);
      for (const node of cluster.sim.nodes.values()) killServer(cluster.sim, node);
      await cluster.until("the next epoch opens", () => cluster.openEpoch() === 2, 5000);
    },
  }, {
    name: `R49: with ${shape.data} database nodes, a failure that follows the data ends the changes of primary`,
    shape,
    play: async (cluster) => {
      cluster.sim.statesUntilMs.set("superuser locked out", Infinity);
      for (const node of cluster.sim.nodes.values()) killServer(cluster.sim, node);
      await cluster.wait(90_000);
      const held = epochs(cluster);
      cluster.expect(held <= 1 + shape.data, `It went on to epoch ${held}`);
      cluster.sim.statesUntilMs.clear();
      await cluster.until("the winner opens", () => cluster.openEpoch() === held, 8000);
    },
  }]),
  {
    name: "R6, R37: the only standby dies while a catalog is locked",
    shape: TWO,
    play: async (cluster) => {
      await untilLocked(cluster);
      for (const node of cluster.standbys()) cluster.kill(node);
      await untilLogged(cluster, 5000);
    },
  },
  {
    name: "R38: the primary's WAL loses its tail, and the standbys come late",
    shape: THREE,
    play: async (cluster) => {
      const [a, b] = both(cluster);
      const old = await damageAboveFlushed(cluster, a);
      b.slowStartMs = 5000;
      for (const node of [old, a, b]) cluster.revive(node);
      // Its seal is late, because it has much WAL to read.
      b.readingWalUntilMs = cluster.sim.world.nowMs + 3000;
      await untilLogged(cluster, 20_000);
    },
  },
  {
    name: "R38: the primary's WAL loses its tail, and a standby's agent needs long to confirm its state",
    shape: THREE,
    play: async (cluster) => {
      const [a, b] = both(cluster);
      const old = await damageAboveFlushed(cluster, a);
      for (const node of [old, a, b]) cluster.revive(node);
      if (b.agent) b.agent.lagUntilMs = cluster.sim.world.nowMs + 4000;
      await untilLogged(cluster, 20_000);
    },
  },
  {
    name: "R38: a standby shows that the primary has lost WAL, and the one with the rest is down",
    shape: THREE,
    play: async (cluster) => {
      const [a, b] = both(cluster);
      const old = cluster.primary();
      const count = old.disk.wal.records.length;
      await damageAboveFlushed(cluster, a);
      damageWal(old, count);
      cluster.revive(old);
      cluster.revive(a);
      await cluster.wait(8000);
      cluster.revive(b);
      await untilLogged(cluster, 10_000);
    },
  },
  {
    name: "R38: two data directories are behind what standbys had flushed, and the third is down",
    shape: THREE,
    play: async (cluster) => {
      const [a, b] = both(cluster);
      const old = cluster.primary();
      cluster.kill(a);
      const count = a.disk.wal.records.length;
      await cluster.wait(7000);
      cluster.kill(old);
      // As an old snapshot of a standby's disk: it confirmed more than it has.
      cluster.kill(b);
      const { records } = b.disk.wal;
      truncateWal(b.disk.wal, count);
      cluster.revive(a);
      cluster.revive(b);
      await cluster.wait(5000);
      cluster.expect(b.disk.wal.records.length < records.length, "It has its WAL again");
      cluster.revive(old);
      await untilLogged(cluster, 10_000);
    },
  },
  {
    name: "R38: a standby returns with WAL that its primary has lost, and is kept",
    shape: THREE,
    play: async (cluster) => {
      const { sim } = cluster;
      const [a, b] = both(cluster);
      const old = await damageAboveFlushed(cluster, a);
      // Nothing can show this loss before the standby is back, so the promise does not cover the grant.
      const promised = new Map(sim.checks.acknowledged);
      sim.checks.acknowledged.clear();
      sim.checks.seen.clear();
      old.disk.isDamaged = false;
      cluster.revive(old);
      cluster.revive(a);
      await untilLogged(cluster, 10_000);
      cluster.revive(b);
      await cluster.wait(8000);
      cluster.expect(
        [...promised.values()].every(({ record }) => hasWalRecord(b.disk.wal, record)),
        "The only copy of acknowledged rows was destroyed",
      );

      // It cannot take over, so a primary that shuts down must not wait for it (R32).
      const primary = cluster.primary();
      const other = primary === a ? old : a;
      cluster.propose({ type: "tags", id: other.id, tags: { ...NO_TAGS, nofailover: true } });
      await cluster.wait(100);
      let isStopped = false;
      stopSimAgent(sim, primary, "stop", () => isStopped = true);
      await cluster.until("the primary's node has stopped", () => isStopped, 10_000);
      cluster.revive(primary);
      await untilLogged(cluster, 10_000);
      loseDirectory(sim, b);
    },
  },
  {
    name: "R9: the primary's disk hangs under a live agent, and a standby takes over",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      old.diskHungUntilMs = cluster.sim.world.nowMs + 20_000;
      await cluster.wait(15_000);
      const { phase } = committedState(cluster.sim);
      cluster.expect(phase.kind === "open" && cluster.primary() !== old, `Nobody took over: ${phase.kind}`);
      await untilLogged(cluster, 15_000);
    },
  },
  {
    name: "R39: a single node's disk hangs, and it is not stopped",
    shape: ONE,
    play: async (cluster) => {
      cluster.primary().diskHungUntilMs = cluster.sim.world.nowMs + 8000;
      await cluster.wait(9000);
      cluster.expect(epochs(cluster) === 1, "It was stopped although nobody could take over");
    },
  },
  {
    name: "R33, R39: the primary crashes during a pause, and restarts in place",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      cluster.propose({ type: "pause", paused: true });
      await cluster.until("the pause", () => committedState(cluster.sim).paused);
      old.slowStartMs = 1000;
      killServer(cluster.sim, old);
      await untilLogged(cluster, 5000);
      cluster.expect(cluster.primary() === old, "Another node took over during the pause");
    },
  },
  {
    name: "R15: the primary registers another address after its standbys have begun to follow it",
    shape: THREE,
    play: async (cluster) => {
      const primary = cluster.primary();
      const { id, host, version, verifier } = present(committedState(cluster.sim).members.get(primary.id), "a member");
      const isCalled = (port: number): boolean => both(cluster).every(({ disk }) => disk.conninfo?.upstream === port);
      forceSimLeader(cluster, both(cluster)[0]);
      await cluster.wait(300);
      cluster.crashAgent(primary);
      cluster.propose({ type: "register", id, host, port: 99, version, verifier, mode: "quorum" });
      await cluster.until("they call the new address", () => isCalled(99), 3000);
    },
  },
  {
    name: "R40: queries block the replay of both standbys, and the primary dies",
    shape: THREE,
    play: async (cluster) => {
      blockReplay(...both(cluster));
      await cluster.wait(1000);
      cluster.kill(cluster.primary());
      await untilLogged(cluster, 3000);
    },
  },
  {
    name: "R40: a standby that commits do not wait for keeps its readers",
    shape: THREE,
    play: async (cluster) => {
      const [a] = both(cluster);
      blockReplay(a);
      await cluster.wait(500);
      if (a.proc?.receiver) endReceiver(cluster.sim, a.proc.receiver);
      await cluster.wait(3000);
      cluster.expect(a.proc?.isReplayBlocked === true, "Its readers were ended for nothing");
      if (a.proc) a.proc.isReplayBlocked = false;
    },
  },
  {
    name: "R40: the standbys can't reach the primary's port",
    shape: { ...THREE, failoverTimeoutMs: 5000 },
    play: async (cluster) => {
      cluster.primary().portCutUntilMs = Infinity;
      await untilLogged(cluster, 8000);
    },
  },
  {
    name: "R41: a standby returns after its WAL was recycled",
    shape: THREE,
    play: async (cluster) => {
      const [a] = both(cluster);
      const { incarnation } = a.saved;
      cluster.kill(a);
      await cluster.wait(2000);
      recycleWal(cluster.primary());
      cluster.revive(a);
      await cluster.until("it streams", () => Boolean(a.proc?.receiver));
      cluster.expect(
        !cluster.sim.hasArchive || a.saved.incarnation === incarnation,
        "It was cloned although the archive had its WAL",
      );
    },
  },
  {
    name: "R42: the primary restarts without recovery, while a standby's agent is down",
    shape: THREE,
    play: async (cluster) => {
      const [old, [a]] = [cluster.primary(), both(cluster)];
      const { incarnation } = a.saved;
      cluster.crashAgent(a);
      await beginRestart(cluster, old);
      await untilLogged(cluster, 3000);
      cluster.expect(
        cluster.primary() === old && cluster.sim.counts.has("starts without recovery"),
        "Recovery has emptied its unlogged relations",
      );
      await cluster.wait(1000);
      cluster.revive(a);
      await cluster.until("it follows", () => a.saved.epoch === epochs(cluster));
      cluster.expect(a.saved.incarnation === incarnation, "It was cloned");
    },
  },
  {
    name: "R42: the primary crashes right after its start without recovery",
    shape: THREE,
    play: async (cluster) => {
      const old = cluster.primary();
      await beginRestart(cluster, old);
      await cluster.until("it starts", () => old.proc?.mode === "primary");
      killServer(cluster.sim, old);
      await untilLogged(cluster, 5000);
    },
  },
  {
    name: "R21: a setting keeps the standbys away from a new primary, until the operator unsets it",
    shape: THREE,
    play: async (cluster) => {
      const { sim } = cluster;
      const old = cluster.primary();
      setStandbysBlocked(sim, true);
      await cluster.until(
        "the standbys have the setting",
        () => both(cluster).every(({ proc }) => proc?.blocksStandbys),
      );

      cluster.kill(old);
      await cluster.until("a standby is promoted", () => [...sim.nodes.values()].some(isRunningAsPrimary));
      await cluster.wait(10_000);
      cluster.expect(cluster.openEpoch() === 0, "The new primary has opened without a standby");

      setStandbysBlocked(sim, false);
      await untilLogged(cluster, 15_000);
    },
  },
];
