import type { MemberId } from "../../../pg/cluster/mod.ts";
import {
  type AgentReport,
  type AgentStep,
  decide,
  isFenced,
  isPledging,
  isWaiting,
  KEEPS_VIEW,
  type LocalView,
  mayStartUnconfirmed,
  type Observation,
  plan,
  primaryFailureOf,
  reportOf,
  wantsCheckpoint,
} from "../../../pg/policy/mod.ts";
import { randomBetween, schedule, traceLine } from "../raft/mod.ts";
import { writeProbe } from "./commit.ts";
import { ELECTION_TIMEOUT_MS, proposeSimCommand, readIndex } from "./consensus.ts";
import { commitCommand, saveSimState, type SimCoroutine, type SimStepContext, StepFailed } from "./coroutine.ts";
import { isPgLinkUpBothWays, sendOverPgLink } from "./net.ts";
import {
  appliedSimState,
  clockOf,
  countSimEvent,
  isFrozen,
  type PgSim,
  type SimAgent,
  type SimPgNode,
  type SimReceivedReport,
  simVerifierOf,
} from "./node.ts";
import { noteProbe, observeSimNode, refreshSimObservation, type SimObservation, simViewOf } from "./observe.ts";
import { performSimStep } from "./perform.ts";
import { noteFailure, runCoroutine, withCrashPoint } from "./scheduler.ts";
import { killServer } from "./server.ts";

const REPORT_MS = 100;
const PROBE_MS = 500;
const POLICY_MS = 20;
const TICK_MS = 15;
/** How long PostgreSQL may run without an agent (R7, R8). */
const SIM_AGENT_GRACE_MS = 3000;

/** Starts an agent from the node's durable state. */
export function startSimAgent(sim: PgSim, node: SimPgNode): void {
  if (node.agent || node.id === sim.gone) return;
  node.lives += 1;
  const { world } = sim;
  const floor = Math.floor(node.durableApplied * randomBetween(world, 0.5, 1));
  const agent: SimAgent = {
    life: node.lives,
    bootedAtMs: world.nowMs,
    isObserving: false,
    isActing: false,
    confirmed: false,
    // The files show the new agent whether the primary was closed and needs a barrier.
    rendered: { hba: node.areFilesClosed ? "closing" : null, rule: null, upstream: null },
    job: null,
    barrier: 0,
    checkpointed: 0,
    checkpointingFor: 0,
    checkpointEpoch: 0,
    mayHaveBeenEmpty: true,
    rewindFailed: 0,
    failures: 0,
    failure: "",
    failedKind: "",
    leaderAtMs: world.nowMs,
    acknowledgedAtMs: world.nowMs,
    probeLsn: 0,
    confirmedLsn: 0,
    lastAnswer: null,
    phaseKey: "",
    phaseSinceMs: clockOf(sim, node),
    state: "",
    stateSinceMs: clockOf(sim, node),
    lostSinceMs: null,
    absentSinceMs: new Map(),
    sequence: 0,
    heard: new Map(),
    applied: floor,
    commit: floor,
    leads: 0,
    ownIndex: Infinity,
    leaderHint: 0,
    term: 0,
    proposing: false,
    lagUntilMs: 0,
    findings: "",
  };
  node.agent = agent;
  traceLine(world, () => `${node.id} agent starts at ${floor}`);
  const context: SimStepContext = { sim, node, agent };
  runCoroutine(context, policyLoop(context));
  runCoroutine(context, reportLoop(context));
  if (node.isWitness) return;
  runCoroutine(context, stepLoop(context));
  runCoroutine(context, probeLoop(context));
  runCoroutine(context, checkpointLoop(context));
}

/** Crashes an agent. PostgreSQL keeps running until the guard's grace period ends (R8). */
export function crashAgent(sim: PgSim, node: SimPgNode): void {
  if (!node.agent) return;
  node.agent = null;
  const { life } = { life: node.lives };
  countSimEvent(sim, "agent crashes");
  traceLine(sim.world, () => `${node.id} agent is gone`);
  schedule(sim.world, SIM_AGENT_GRACE_MS, () => {
    if (!node.agent && node.lives === life && !isFrozen(sim, node)) {
      killServer(sim, node);
    }
  });
}

/** The last observation, and whether it is still valid after the step that followed. */
interface CachedObservation extends SimObservation {
  readonly isGood: boolean;
}

/** Reuses the last observation if it is still valid, or if the next step is a pledge. */
function* nextView(context: SimStepContext, cached: CachedObservation | null): SimCoroutine<LocalView> {
  const { sim, node, agent } = context;
  if (cached === null || agent.job !== null) {
    return yield* observeAndReport(context);
  }
  const again = simViewOf(sim, node, agent, refreshSimObservation(agent, cached));
  const holds = cached.isGood || isPledging(plan(appliedSimState(sim, agent), again));
  return holds ? again : yield* observeAndReport(context);
}

function* stepLoop(context: SimStepContext): SimCoroutine {
  const { sim, node, agent } = context;
  yield* startUnconfirmed(context);
  yield* confirmState(context);
  let cached: CachedObservation | null = null;
  for (;;) {
    const state = appliedSimState(sim, agent);
    if (!state.members.has(node.id)) {
      yield* registerSelf(context);
      yield 50;
      continue;
    }
    const view: LocalView = yield* nextView(context, cached);
    cached = { server: view.server, data: view.data, isGood: false };
    if (view.saved.rewound > 0 && view.server.kind === "standby") {
      yield* saveSimState(context, { rewound: 0 });
    }
    const step = plan(appliedSimState(sim, agent), view);
    if (isWaiting(step)) {
      yield TICK_MS;
      continue;
    }
    traceLine(sim.world, () => `${node.id} ${describe(step)}`);
    agent.isActing = true;
    try {
      yield* withCrashPoint(context, step.kind, performSimStep(context, step));
      if (agent.failedKind === step.kind) agent.failures = 0;
      cached = { ...cached, isGood: KEEPS_VIEW.includes(step.kind) };
    } catch (error) {
      if (!(error instanceof StepFailed)) throw error;
      noteFailure(sim, node, agent, step.kind, error);
      yield 50;
    } finally {
      agent.isActing = false;
    }
  }
}

/** Starts PostgreSQL on a state that may be outdated. */
function* startUnconfirmed(context: SimStepContext): SimCoroutine {
  const { sim, node, agent } = context;
  if (!mayStartUnconfirmed(appliedSimState(sim, agent), simViewOf(sim, node, agent))) return;
  try {
    yield* performSimStep(context, { kind: "start" });
  } catch (error) {
    if (!(error instanceof StepFailed)) throw error;
  }
}

function describe(step: AgentStep): string {
  return JSON.stringify(step).slice(0, 160);
}

/** Waits until the agent has applied all entries that were committed when it started (R15). */
function* confirmState(context: SimStepContext): SimCoroutine {
  const { sim, node, agent } = context;
  let index = Infinity;
  while (agent.applied < index || index === Infinity) {
    if (index === Infinity) {
      readIndex(sim, node, (at) => {
        index = Math.min(index, at);
      });
    }
    yield* fenceWithoutQuorum(context);
    yield 30;
  }
  agent.confirmed = true;
}

/** Fences a primary that was left running, even without a quorum (R28, R30). */
function* fenceWithoutQuorum(context: SimStepContext): SimCoroutine {
  const { sim, node, agent } = context;
  const view = simViewOf(sim, node, agent);
  const mayBeOpen = view.server.kind === "primary" && view.rendered.hba !== "closed";
  if (!mayBeOpen || !isFenced(appliedSimState(sim, agent), view)) return;
  try {
    yield* performSimStep(context, { kind: "close" });
  } catch (error) {
    if (!(error instanceof StepFailed)) throw error;
  }
}

function* registerSelf(context: SimStepContext): SimCoroutine {
  const { node, sim } = context;
  if (!sim.consensus.members.has(node.id)) return;
  try {
    yield* commitCommand(context, {
      type: "register",
      id: node.id,
      host: `node${node.id}`,
      port: 5432,
      version: "15.10",
      mode: "quorum",
      verifier: simVerifierOf(node.id),
    });
  } catch (error) {
    if (!(error instanceof StepFailed)) throw error;
  }
}

function* probeLoop({ sim, node, agent }: SimStepContext): SimCoroutine {
  for (;;) {
    yield PROBE_MS / 2;
    noteProbe(sim, node, agent);
    yield PROBE_MS / 2;
    noteProbe(sim, node, agent);
    const { proc } = node;
    const isHung = sim.world.nowMs < node.diskHungUntilMs || sim.world.nowMs < node.diskFullUntilMs;
    if (proc?.mode === "primary" && proc.hasPostmaster && !isHung) {
      writeProbe(sim, node, proc);
    }
  }
}

/** Runs checkpoints in the background, because they can be slow. Standbys learn of them from reports (T17). */
function* checkpointLoop({ sim, node, agent }: SimStepContext): SimCoroutine {
  for (;;) {
    yield TICK_MS;
    const { proc } = node;
    const { epoch } = node.saved;
    const isAwaited = [...agent.heard].some(([id, { report }]) => id !== node.id && report?.awaitsCheckpoint);
    const view = simViewOf(sim, node, agent);
    if (!proc || !wantsCheckpoint(appliedSimState(sim, agent), view, isAwaited)) {
      continue;
    }
    yield Math.max(0, proc.checkpointerStalledUntilMs - sim.world.nowMs);
    yield randomBetween(sim.world, 5, 300);
    if (node.proc !== proc || proc.mode !== "primary") continue;
    writeProbe(sim, node, proc, "checkpoint");
    agent.checkpointEpoch = epoch;
  }
}

/** Sends reports during long steps. A witness sends only heartbeats. */
function* reportLoop(context: SimStepContext): SimCoroutine {
  const { sim, node, agent } = context;
  for (;;) {
    if (node.isWitness || !agent.confirmed) send(sim, node, agent, null);
    else if (agent.isActing) yield* observeAndReport(context);
    yield REPORT_MS;
  }
}

function* observeAndReport(context: SimStepContext): SimCoroutine<LocalView> {
  const { sim, node, agent } = context;
  const seen = yield* observeSimNode(context);
  const state = appliedSimState(sim, agent);
  notePhase(sim, node, agent);
  const view = simViewOf(sim, node, agent, seen);
  const loss = primaryFailureOf(state, view);
  agent.lostSinceMs = loss ? agent.lostSinceMs ?? clockOf(sim, node) : null;
  agent.sequence += 1;
  send(sim, node, agent, {
    ...reportOf(state, view),
    oldestLsn: node.disk.oldestLsn,
    boot: String(agent.life),
    sequence: agent.sequence,
  });
  return view;
}

function send(sim: PgSim, node: SimPgNode, agent: SimAgent, report: AgentReport | null): void {
  const boot = agent.life;
  const sequence = agent.sequence;
  for (const other of sim.nodes.values()) {
    sendOverPgLink(sim.net, node.id, other.id, () => {
      const { agent: receiver } = other;
      if (!receiver || isFrozen(sim, other)) return;
      receiveReport(sim, receiver, node.id, { report, boot, sequence });
    });
  }
}

/** Keeps the newest report of the newest boot, regardless of arrival order (R10). */
function receiveReport(
  { world }: PgSim,
  receiver: SimAgent,
  from: MemberId,
  { report, boot, sequence }: Pick<SimReceivedReport, "report" | "boot" | "sequence">,
): void {
  const { nowMs } = world;
  const known = receiver.heard.get(from);
  const isNewer = !known || boot > known.boot || (boot === known.boot && sequence > known.sequence);
  if (known && boot >= known.boot) known.heardAtMs = nowMs;
  if (!isNewer) return;
  const atMs = { reportAtMs: nowMs, heardAtMs: nowMs };
  receiver.heard.set(from, { report, boot, sequence, ...atMs });
}

function notePhase(sim: PgSim, node: SimPgNode, agent: SimAgent): void {
  const { phase } = appliedSimState(sim, agent);
  const key = "epoch" in phase ? `${phase.kind} ${phase.epoch}` : phase.kind;
  if (agent.phaseKey === key) return;
  agent.phaseKey = key;
  agent.phaseSinceMs = clockOf(sim, node);
}

/** Runs the policy on a node that considers itself the leader and has applied an entry of its term (R10). */
function* policyLoop({ sim, node, agent }: SimStepContext): SimCoroutine {
  for (;;) {
    yield POLICY_MS;
    notePhase(sim, node, agent);
    if (agent.leads === 0 || agent.applied < agent.ownIndex) continue;
    if (agent.proposing) continue;
    const state = appliedSimState(sim, agent);
    const { command, findings } = decide(state, {
      observations: observe(sim, node, agent),
      settings: { electionTimeoutMs: ELECTION_TIMEOUT_MS, agentGraceMs: SIM_AGENT_GRACE_MS, maximumLagBytes: 1 << 20 },
      phaseMs: clockOf(sim, node) - agent.phaseSinceMs,
      raftMembers: [...sim.consensus.members],
      wallMs: Math.round(sim.world.nowMs),
    });
    agent.findings = findings.map(({ text }) => text).join("; ");
    if (!command) continue;
    agent.proposing = true;
    const applied = agent.applied;
    proposeSimCommand(sim, node, command, (index) => {
      agent.proposing = false;
      if (index === null) return;
      traceLine(sim.world, () => `${node.id} decided at ${applied}`);
    });
  }
}

function observe(sim: PgSim, node: SimPgNode, agent: SimAgent): Map<MemberId, Observation> {
  const { nowMs } = sim.world;
  const found = new Map<MemberId, Observation>();
  for (const other of sim.nodes.values()) {
    const known = agent.heard.get(other.id);
    const heardAtMs = known?.heardAtMs ?? agent.bootedAtMs;
    const silentMs = (nowMs - heardAtMs) * node.clockRate;
    // A broken stream and a refused reconnect mean that the process is gone.
    const isGone = other.agent === null && !isFrozen(sim, other) && isPgLinkUpBothWays(sim.net, node.id, other.id) &&
      silentMs > 10;
    const kind = silentMs < ELECTION_TIMEOUT_MS ? "alive" : "silent";
    found.set(other.id, {
      agent: isGone ? "gone" : kind,
      silentMs,
      report: known?.report ?? null,
      absentMs: silentMs,
      reportMs: known ? (nowMs - known.reportAtMs) * node.clockRate : silentMs,
    });
  }
  return found;
}
