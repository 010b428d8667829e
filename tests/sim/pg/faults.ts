import { type ClusterCommand, newestConfig, NO_TAGS, zoneSidesOf } from "../../../pg/cluster/mod.ts";
import { chance, pickRandom, randomBetween, schedule, traceLine } from "../raft/mod.ts";
import { crashAgent, startSimAgent, stopSimAgent } from "./agent.ts";
import { electSimLeader, proposeSimCommand } from "./consensus.ts";
import { lockCatalog } from "./locks.ts";
import { setPgLinkCut } from "./net.ts";
import { BLOCKING_PARAMETER, committedState, countSimEvent, hasWholeCopy, type PgSim, type SimPgNode } from "./node.ts";
import { killServer, orphanServer, promoteSimServer, shutDownSimServer, startSimServer } from "./server.ts";
import { cancelWaits } from "./waits.ts";
import { appendRecord, simWalEnd, truncateWal } from "./wal.ts";
import { endReceiver } from "./streaming.ts";
import { writeProbe } from "./commit.ts";

/** The steps during which an agent can be crashed. */
const STEP_KINDS = [
  "pledge",
  "start",
  "start_primary",
  "cut_upstream",
  "follow",
  "recover_from",
  "catch_up",
  "close",
  "open",
  "set_rule",
  "own",
  "promote",
  "announce_promotion",
  "barrier",
  "announce_opening",
  "retire_rules",
  "rewind",
  "clone",
  "stop",
  "unblock_replay",
  "fetch_wal",
  "propose",
];

/** Long enough that the write probe often times out (R9). */
const MAX_STALL_MS = 10_000;

type Fault = (sim: PgSim) => void;

function dataNodes(sim: PgSim): SimPgNode[] {
  return [...sim.nodes.values()].filter(({ isWitness }) => !isWitness);
}

function anyData(sim: PgSim): SimPgNode | undefined {
  return pickRandom(sim.world, dataNodes(sim));
}

/** Returns the primary according to the committed log. */
export function grantedSimPrimary(sim: PgSim): SimPgNode | undefined {
  const { phase, grants } = committedState(sim);
  if (phase.kind !== "open" && phase.kind !== "granted") return undefined;
  return sim.nodes.get(grants.at(-1)?.winner.id ?? 0);
}

function victim(sim: PgSim): SimPgNode | undefined {
  return chance(sim.world, 0.6) ? grantedSimPrimary(sim) ?? anyData(sim) : anyData(sim);
}

function reviveLater(sim: PgSim, node: SimPgNode): void {
  const quick = chance(sim.world, 0.4);
  const downMs = quick ? randomBetween(sim.world, 5, 300) : randomBetween(sim.world, 300, 9000);
  schedule(sim.world, downMs, () => startSimAgent(sim, node));
}

/** Crashes the next agent that runs a step of this kind, after `after` actions, and restarts it later. */
export function setCrashPoint(sim: PgSim, kind: string, after: number): void {
  const strike = (node: SimPgNode): void => {
    crashAgent(sim, node);
    const downMs = randomBetween(sim.world, 5, 4500);
    schedule(sim.world, downMs, () => startSimAgent(sim, node));
  };
  sim.crashPoint = { kind, after, strike };
}

/** Kills a node's agent, guard and PostgreSQL at once. */
export function killNode(sim: PgSim, node: SimPgNode): void {
  node.guard = null;
  crashAgent(sim, node);
  killServer(sim, node);
}

/** Partitions a set of nodes from the others, in one or both directions. */
export function partitionPgNodes(sim: PgSim, inside: readonly number[], way: "in" | "out" | "both" = "both"): void {
  for (const a of inside) {
    for (const b of sim.nodes.keys()) {
      if (inside.includes(b)) continue;
      if (way !== "in") setPgLinkCut(sim.net, a, b, true);
      if (way !== "out") setPgLinkCut(sim.net, b, a, true);
    }
  }
}

function cutFor(sim: PgSim, inside: readonly number[]): void {
  const way = pickRandom(sim.world, ["in", "out", "both", "both", "both"] as const);
  partitionPgNodes(sim, inside, way);
  const quick = chance(sim.world, 0.3);
  const ms = quick ? randomBetween(sim.world, 50, 900) : randomBetween(sim.world, 900, 9000);
  schedule(sim.world, ms, () => {
    for (const a of inside) {
      for (const b of sim.nodes.keys()) {
        setPgLinkCut(sim.net, a, b, false);
        setPgLinkCut(sim.net, b, a, false);
      }
    }
  });
}

/** Proposes an operator's command through a random node. */
export function proposeAsOperator(sim: PgSim, one: ClusterCommand): void {
  const alive = [...sim.nodes.values()].filter(({ agent }) => agent);
  const node = pickRandom(sim.world, alive);
  if (node) proposeSimCommand(sim, node, one, () => {});
}

/** Proposes to set or unset the parameter that keeps standbys out, unless the configuration already says so. */
export function setStandbysBlocked(sim: PgSim, isBlocked: boolean): void {
  const parameters = newestConfig(committedState(sim))?.parameters ?? {};
  if (Object.hasOwn(parameters, BLOCKING_PARAMETER) === isBlocked) return;
  proposeParameters(sim, isBlocked ? { [BLOCKING_PARAMETER]: "unusable" } : {});
}

/** Proposes a new version of the configuration with exactly these parameters. */
export function proposeParameters(sim: PgSim, parameters: Readonly<Record<string, string>>): void {
  const state = committedState(sim);
  const config = newestConfig(state);
  if (!config) return;
  const { version, ...values } = config;
  // The fault "mode" changes the mode without a new version, and this change must not undo that.
  const cluster = { ...config.cluster, synchronousMode: state.mode };
  proposeAsOperator(sim, { ...values, type: "configure", after: version, parameters, cluster });
}

/** Checks that all standbys stream and are in the only sync rule. Only then may a fault destroy a copy. */
export function isFullyReplicated(sim: PgSim): boolean {
  const state = committedState(sim);
  const { phase, rules, members } = state;
  if (phase.kind !== "open" || rules.length !== 1) return false;
  const primary = grantedSimPrimary(sim);
  const inside = zoneSidesOf(state, primary?.id ?? 0)?.inside ?? [];
  return dataNodes(sim).every((node) => {
    const member = members.get(node.id);
    if (node === primary || !member) return true;
    const upstream = node.proc?.receiver?.upstream;
    const streams = upstream === primary || member.isRemote && upstream?.proc?.receiver?.upstream === primary;
    const isNamed = rules[0]?.standbys.some((copy) =>
      copy.id === node.id && copy.incarnation === node.saved.incarnation
    );
    return streams && member.incarnation === node.saved.incarnation &&
      isNamed === !(member.isRemote || member.isReplica || inside.includes(member));
  }) && primary?.proc?.mode === "primary";
}

/** Checks that every copy is complete and on a granted timeline. Only one at a time may be promoted manually. */
function areCopiesIntact(sim: PgSim): boolean {
  return dataNodes(sim).every((node) => hasWholeCopy(node) && node.disk.wal.records.at(-1)?.epoch !== -1);
}

/**
 * Checks that a manual promotion leaves another usable copy: a standby that streams from the node would follow it. A
 * winner is excluded, because its sync rule is already set and it would acknowledge commits without a grant.
 */
function mayPromoteByHand(sim: PgSim, node: SimPgNode): boolean {
  const { id } = node;
  return node !== grantedSimPrimary(sim) && areCopiesIntact(sim) &&
    dataNodes(sim).every(({ disk, proc, saved }) =>
      disk.conninfo?.upstream !== id && proc?.conninfo?.upstream !== id && saved.upstream?.id !== id
    );
}

/** Kills PostgreSQL and wipes its data directory. */
export function loseDirectory(sim: PgSim, node: SimPgNode): void {
  const { disk } = node;
  killServer(sim, node);
  disk.kind = "empty";
  disk.conninfo = null;
  disk.emptyTimeline = 0;
  disk.wiped.push({ wal: disk.wal, atMs: sim.world.nowMs });
  disk.wal = { records: [], tail: 0, history: [] };
  disk.shutdownLsn = null;
}

/** Removes the WAL that a server no longer needs itself, as if no slot kept it. */
export function recycleWal({ disk, proc }: SimPgNode): void {
  if (proc?.mode !== "primary") return;
  const sent = [...proc.senders].map(({ flushLsn }) => flushLsn);
  const keptLsn = Math.min(simWalEnd(disk.wal), ...sent);
  disk.oldestLsn = disk.wal.records.findLast(({ end }) => end <= keptLsn)?.end ?? 0;
}

/** A stopped node's WAL loses all but its first so many records. */
export function damageWal({ disk }: SimPgNode, count: number): void {
  disk.isDamaged = disk.wal.records.length > count;
  disk.shutdownLsn = null;
  truncateWal(disk.wal, count);
}

/** Promotes a standby manually, bypassing pgraft. */
export function promoteByHand(sim: PgSim, node: SimPgNode): void {
  const { proc } = node;
  if (!proc?.hasPostmaster || proc.mode !== "standby" || proc.promoting || proc.isStopping) return;
  promoteSimServer(sim, node, proc, -1);
}

/** An operator's request to restart a node where it is. */
export function restartOf({ world }: PgSim, { id }: SimPgNode): ClusterCommand {
  return { type: "task", id, kind: "restart", inPlace: true, atMs: Math.round(world.nowMs) };
}

/** An operator's request to replace a standby's data directory. */
export function reinitOf({ world }: PgSim, { id }: SimPgNode, discards = false): ClusterCommand {
  return {
    type: "task",
    id,
    kind: "reinit",
    inPlace: false,
    ...discards && { discards },
    atMs: Math.round(world.nowMs),
  };
}

/** All nodes lose power. The primary's disk loses a record that one standby has, and that standby returns last (R38). */
function loseSentWal(sim: PgSim): void {
  const primary = grantedSimPrimary(sim);
  const standby = anyData(sim);
  if (!primary?.proc || !standby?.proc?.receiver || !isFullyReplicated(sim)) return;
  const { wal } = primary.disk;
  const count = wal.records.length;
  writeProbe(sim, primary, primary.proc);
  for (const record of wal.records.slice(standby.disk.wal.records.length)) appendRecord(standby.disk.wal, record);
  for (const node of sim.nodes.values()) {
    killNode(sim, node);
    schedule(sim.world, randomBetween(sim.world, 5, node === standby ? 15_000 : 300), () => startSimAgent(sim, node));
  }
  truncateWal(wal, count);
}

const FAULTS: readonly (readonly [string, number, Fault])[] = [
  ["kill PostgreSQL", 8, (sim) => {
    const node = victim(sim);
    if (node) killServer(sim, node);
  }],
  ["clean restart", 5, (sim) => {
    const node = grantedSimPrimary(sim);
    if (node) proposeAsOperator(sim, restartOf(sim, node));
  }],
  ["shutdown by hand", 2, (sim) => {
    const node = victim(sim);
    if (node?.proc?.hasPostmaster) shutDownSimServer(sim, node, node.proc);
  }],
  ["kill postmaster only", 3, (sim) => {
    const node = victim(sim);
    if (node) orphanServer(sim, node);
  }],
  ["kill agent", 8, (sim) => {
    const node = victim(sim);
    if (!node?.agent) return;
    crashAgent(sim, node);
    reviveLater(sim, node);
  }],
  ["stop agent", 8, (sim) => {
    const node = victim(sim);
    if (node) stopSimAgent(sim, node, chance(sim.world, 0.5) ? "keep" : "stop", () => reviveLater(sim, node));
  }],
  ["reinit", 5, (sim) => {
    const node = anyData(sim);
    if (!node || !isFullyReplicated(sim)) return;
    proposeAsOperator(sim, reinitOf(sim, node, chance(sim.world, 0.3)));
    // A restart cancels the reinit.
    if (chance(sim.world, 0.3)) {
      schedule(sim.world, randomBetween(sim.world, 10, 1000), () => proposeAsOperator(sim, restartOf(sim, node)));
    }
  }],
  ["failing starts", 3, (sim) => {
    const node = victim(sim);
    if (!node) return;
    node.startsFailUntilMs = sim.world.nowMs + randomBetween(sim.world, 200, 8000);
    killServer(sim, node);
  }],
  ["refused clones and rewinds", 4, (sim) => {
    const node = victim(sim);
    if (node) node.refusedUntilMs = sim.world.nowMs + randomBetween(sim.world, 200, 15_000);
  }],
  ["slow clone or rewind", 3, (sim) => {
    const node = victim(sim);
    if (node) node.slowCopy = { ms: randomBetween(sim.world, 1000, 15_000), isStalled: chance(sim.world, 0.5) };
  }],
  ["lost WAL", 2, loseSentWal],
  ["paused replay", 2, (sim) => {
    const { proc } = anyData(sim) ?? {};
    if (proc?.mode === "standby") proc.isReplayPaused = true;
  }],
  ["invalid WAL", 2, (sim) => {
    const node = anyData(sim);
    if (!node?.proc?.receiver) return;
    endReceiver(sim, node.proc.receiver);
    node.proc.hasInvalidWal = true;
    node.proc.receivedLsn = simWalEnd(node.disk.wal) + 1;
  }],
  ["changed setting", 1, (sim) => {
    const { proc } = anyData(sim) ?? {};
    if (proc) proc.hasDrift = true;
  }],
  ["kill node", 10, (sim) => {
    const node = victim(sim);
    if (!node?.agent) return;
    killNode(sim, node);
    reviveLater(sim, node);
  }],
  ["kill all", 1, (sim) => {
    for (const node of sim.nodes.values()) {
      if (!node.agent) continue;
      killNode(sim, node);
      reviveLater(sim, node);
    }
  }],
  ["freeze node", 4, (sim) => {
    const node = victim(sim);
    if (node) {
      node.frozenUntilMs = sim.world.nowMs + randomBetween(sim.world, 50, 5000);
    }
  }],
  ["freeze postmaster", 2, (sim) => {
    const { proc } = victim(sim) ?? {};
    if (proc) proc.postmasterFrozenUntilMs = sim.world.nowMs + randomBetween(sim.world, 200, MAX_STALL_MS);
  }],
  ["cut node off", 9, (sim) => {
    const node = victim(sim);
    if (node) cutFor(sim, [node.id]);
  }],
  ["cut pair off", 5, (sim) => {
    const primary = grantedSimPrimary(sim);
    const other = anyData(sim);
    if (primary && other && primary !== other) {
      cutFor(sim, [primary.id, other.id]);
    }
  }],
  ["cut link", 4, (sim) => {
    const a = anyData(sim);
    const b = anyData(sim);
    if (!a || !b || a === b) return;
    setPgLinkCut(sim.net, a.id, b.id, true);
    schedule(sim.world, randomBetween(sim.world, 100, 6000), () => {
      setPgLinkCut(sim.net, a.id, b.id, false);
    });
  }],
  ["bad network", 3, (sim) => {
    Object.assign(sim.net, {
      lossRatio: randomBetween(sim.world, 0, 0.3),
      repeatRatio: randomBetween(sim.world, 0, 0.3),
      maxDelayMs: randomBetween(sim.world, 2, 80),
      tardyRatio: randomBetween(sim.world, 0, 0.05),
    });
    schedule(sim.world, randomBetween(sim.world, 300, 5000), () => {
      Object.assign(sim.net, { lossRatio: 0, repeatRatio: 0, maxDelayMs: 2, tardyRatio: 0 });
    });
  }],
  ["full disk", 2, (sim) => {
    const node = victim(sim);
    if (!node) return;
    node.diskFullUntilMs = sim.world.nowMs + randomBetween(sim.world, 200, 4000);
  }],
  ["hung disk", 2, (sim) => {
    const node = victim(sim);
    if (!node) return;
    node.diskHungUntilMs = sim.world.nowMs + randomBetween(sim.world, 200, MAX_STALL_MS);
  }],
  ["ambush", 14, (sim) => {
    const kind = pickRandom(sim.world, STEP_KINDS) ?? "pledge";
    // Most steps have few actions, and a job has up to ten.
    setCrashPoint(sim, kind, Math.floor(10 * randomBetween(sim.world, 0, 1) ** 3));
  }],
  ["change leader", 5, (sim) => electSimLeader(sim)],
  ["lagging applier", 4, (sim) => {
    const { agent } = pickRandom(sim.world, [...sim.nodes.values()]) ?? {};
    if (agent) {
      agent.lagUntilMs = sim.world.nowMs + randomBetween(sim.world, 50, 2500);
    }
  }],
  ["cancelled waits", 3, (sim) => {
    const { proc } = grantedSimPrimary(sim) ?? {};
    if (proc) cancelWaits(sim, proc);
  }],
  ["stalled checkpointer", 3, (sim) => {
    for (const { proc } of dataNodes(sim)) {
      if (proc) {
        proc.checkpointerStalledUntilMs = sim.world.nowMs + randomBetween(sim.world, 100, 3000);
      }
    }
  }],
  ["held replay", 4, (sim) => {
    const { proc } = anyData(sim) ?? {};
    if (proc) {
      proc.replayHeldUntilMs = sim.world.nowMs + randomBetween(sim.world, 200, 4000);
    }
  }],
  ["blocked replay", 4, (sim) => {
    const { proc } = anyData(sim) ?? {};
    if (proc?.mode === "standby" && proc.hbaOpen) {
      proc.isReplayBlocked = true;
      schedule(sim.world, randomBetween(sim.world, 200, 20_000), () => {
        proc.isReplayBlocked = false;
      });
    }
  }],
  ["locked catalog", 5, (sim) => {
    const node = grantedSimPrimary(sim);
    if (node) lockCatalog(sim, node, randomBetween(sim.world, 200, 8000));
  }],
  ["many subtransactions", 5, (sim) => {
    const node = grantedSimPrimary(sim);
    if (node) lockCatalog(sim, node, randomBetween(sim.world, 200, 20_000), "overflow");
  }],
  ...(["wraparound", "prepared locks", "superuser locked out"] as const).map((state): [string, number, Fault] => [
    state,
    2,
    (sim) => sim.statesUntilMs.set(state, sim.world.nowMs + randomBetween(sim.world, 200, 15_000)),
  ]),
  ["cut port", 3, (sim) => {
    const node = victim(sim);
    if (!node) return;
    node.portCutUntilMs = sim.world.nowMs + randomBetween(sim.world, 200, 12_000);
  }],
  ["setting that keeps standbys out", 2, (sim) => {
    setStandbysBlocked(sim, true);
    schedule(sim.world, randomBetween(sim.world, 200, 12_000), () => setStandbysBlocked(sim, false));
  }],
  ["recycled WAL", 3, (sim) => {
    const node = victim(sim);
    if (node && sim.hasArchive) recycleWal(node);
  }],
  ["start by the system", 3, (sim) => {
    const node = dataNodes(sim).find(({ proc, disk, agent }) =>
      !proc && !agent?.isCopying && disk.kind === "present" && !disk.marker && disk.emptyTimeline === 0
    );
    if (node) startSimServer(sim, node);
  }],
  ["promotion by hand", 1, (sim) => {
    const node = anyData(sim);
    if (!node || !mayPromoteByHand(sim, node)) return;
    promoteByHand(sim, node);
  }],
  ["promotion on an island", 1, (sim) => {
    const node = anyData(sim);
    if (!node || !mayPromoteByHand(sim, node)) return;
    cutFor(sim, [node.id]);
    schedule(sim.world, randomBetween(sim.world, 10, 300), () => {
      if (mayPromoteByHand(sim, node)) promoteByHand(sim, node);
    });
  }],
  ["wiped directory", 2, (sim) => {
    const node = victim(sim);
    // Until a second node has joined, the primary has the only copy.
    const hasStandby = committedState(sim).members.size > 1;
    if (node && hasStandby && isFullyReplicated(sim)) loseDirectory(sim, node);
  }],
  ["switchover", 8, (sim) => {
    const { phase } = committedState(sim);
    if (phase.kind !== "open") return;
    const { epoch } = phase;
    const target = chance(sim.world, 0.5) ? anyData(sim)?.id ?? null : null;
    proposeAsOperator(sim, { type: "switchover", epoch, target });
  }],
  ["tags", 3, (sim) => {
    const node = anyData(sim);
    if (!node) return;
    const tags = {
      ...NO_TAGS,
      nofailover: chance(sim.world, 0.4),
      nosync: chance(sim.world, 0.25),
      failoverPriority: pickRandom(sim.world, [50, 100, 200]) ?? 100,
      cascadeFrom: chance(sim.world, 0.25) ? anyData(sim)?.id ?? null : null,
    };
    proposeAsOperator(sim, { type: "tags", id: node.id, tags });
  }],
  ["mode", 2, (sim) => {
    const modes = ["quorum", "strict", "off"] as const;
    const mode = pickRandom(sim.world, modes) ?? "quorum";
    proposeAsOperator(sim, { type: "mode", mode });
  }],
  ["pause", 1, (sim) => {
    proposeAsOperator(sim, { type: "pause", paused: true });
    schedule(sim.world, randomBetween(sim.world, 500, 5000), () => {
      proposeAsOperator(sim, { type: "pause", paused: false });
    });
  }],
  ["leave", 1, (sim) => {
    const node = anyData(sim);
    if (!node || !isFullyReplicated(sim) || sim.nodes.size < 4) return;
    if (node === grantedSimPrimary(sim)) return;
    proposeAsOperator(sim, { type: "leave", id: node.id });
    leaveWhenFree(sim, node);
  }],
];

/** Whether a rule in force names a copy of a member. */
export function isInAnySyncRule(sim: PgSim, member: number): boolean {
  return committedState(sim).rules.some(({ standbys, primary }) =>
    primary.id === member || standbys.some(({ id }) => id === member)
  );
}

/** The member leaves the group once no rule names it, and comes back as a new one. */
export function leaveWhenFree(sim: PgSim, node: SimPgNode): void {
  schedule(sim.world, 500, () => {
    if (!committedState(sim).members.get(node.id)?.leaving) return;
    if (isInAnySyncRule(sim, node.id)) {
      leaveWhenFree(sim, node);
      return;
    }
    sim.consensus.members.delete(node.id);
    schedule(sim.world, randomBetween(sim.world, 500, 4000), () => {
      sim.consensus.members.add(node.id);
    });
  });
}

const TOTAL_WEIGHT = FAULTS.reduce((sum, [, weight]) => sum + weight, 0);

/** Injects random faults until `running` is cleared. */
export function startFaults(sim: PgSim): void {
  const { world } = sim;
  schedule(world, randomBetween(world, 100, 2500), () => {
    if (!sim.running) return;
    injectFault(sim);
    if (chance(world, 0.25)) injectFault(sim);
    startFaults(sim);
  });
}

/** Injects one random fault. */
export function injectFault(sim: PgSim): void {
  let left = randomBetween(sim.world, 0, TOTAL_WEIGHT);
  for (const [name, weight, fault] of FAULTS) {
    left -= weight;
    if (left > 0) continue;
    countSimEvent(sim, `fault: ${name}`);
    traceLine(sim.world, () => `== ${name}`);
    fault(sim);
    return;
  }
}
