import {
  applicationName,
  continuesTimeline,
  DEFAULT_STALL_TIMEOUT_MS,
  grantOf,
  roleName,
  synchronousStandbyNames,
  type SyncRule,
  UNCOUNTED,
} from "../../../pg/cluster/mod.ts";
import type { AgentStep, UpstreamMember } from "../../../pg/policy/mod.ts";
import { randomBetween } from "../raft/mod.ts";
import { checkJoin, checkStartAsPrimary } from "./checks_local.ts";
import { writeProbe } from "./commit.ts";
import {
  commitCommand,
  requireSimServer,
  saveSimState,
  type SimCoroutine,
  type SimStepContext,
  StepFailed,
  waitInStep,
} from "./coroutine.ts";
import { performJob } from "./jobs.ts";
import { requireSql, unlockCatalog } from "./locks.ts";
import { committedState, countSimEvent, isCatalogLocked } from "./node.ts";
import { performBarrier, performRetireRules, performSetRule } from "./primary_steps.ts";
import { endSimSession, scheduleInServer } from "./process.ts";
import { runCoroutine } from "./scheduler.ts";
import { promoteSimServer, reloadSimServer, renderClosed, setHba, startSimServer } from "./server.ts";
import { performStop } from "./stop.ts";
import { endSender } from "./streaming.ts";
import { appendRecord, timelineOf } from "./wal.ts";

/** Executes a planned step. */
export function* performSimStep(context: SimStepContext, step: AgentStep): SimCoroutine {
  switch (step.kind) {
    case "idle":
    case "await_leave":
    case "await_checkpoint":
    case "keep":
      return;
    case "pledge":
      return yield* saveSimState(context, { pledge: step.epoch });
    case "propose":
      return yield* commitCommand(context, step.command);
    case "move_aside":
      return yield* moveAside(context);
    case "stop":
      return yield* performStop(context, step.mode);
    case "start":
      return yield* start(context);
    case "start_primary":
      return yield* startPrimary(context, step.rule);
    case "cut_upstream":
      return yield* cutUpstream(context, step.pledge);
    case "follow":
      return yield* follow(context, step.epoch, step.upstream, step.epoch);
    case "recover_from":
      return yield* recoverFrom(context, step.epoch, step.upstream);
    case "catch_up":
      return yield* follow(context, step.epoch, step.source, step.follows);
    case "close":
      return yield* close(context);
    case "open":
      return yield* open(context);
    case "set_rule":
      return yield* performSetRule(context, step.rule);
    case "fetch_wal":
      return yield* fetchWal(context, step);
    case "set_slots":
      yield* requireSql(context);
      yield 2;
      context.node.slots = [...step.wanted];
      return;
    case "set_logins":
      return yield* setLogins(context, step.members);
    case "own":
      return yield* saveSimState(context, { epoch: step.epoch });
    case "adopt":
      throw new Error("No modelled member has a database to adopt");
    case "initialize":
    case "clone":
    case "rewind":
      return yield* performJob(context, step);
    default:
      return yield* performPrimaryStep(context, step);
  }
}

function* performPrimaryStep(
  context: SimStepContext,
  step: Extract<AgentStep, {
    kind:
      | "announce_founding"
      | "unblock_replay"
      | "promote"
      | "announce_promotion"
      | "barrier"
      | "announce_opening"
      | "retire_rules"
      | "checkpoint";
  }>,
): SimCoroutine {
  const { node, sim, agent } = context;
  const { saved: { incarnation } } = node;
  const winner = { id: node.id, incarnation: incarnation ?? 0 };
  const atMs = Math.round(sim.world.nowMs);
  switch (step.kind) {
    case "announce_founding":
      return yield* commitCommand(context, {
        type: "found",
        founder: node.id,
        attempt: step.attempt,
        systemId: node.disk.systemId,
        incarnation: winner.incarnation,
        parameters: {},
        cluster: { kvQuotaBytes: 1 << 26, maximumLagBytes: 1 << 20, stallTimeoutMs: DEFAULT_STALL_TIMEOUT_MS },
        hba: [],
        timeline: 2,
        isAdopted: false,
        atMs,
      });
    case "unblock_replay":
      return yield* unblockReplay(context);
    case "promote":
      return yield* promote(context, step.timeline);
    case "announce_promotion":
      return yield* commitCommand(context, {
        type: "promoted",
        epoch: step.epoch,
        winner,
        switchLsn: switchOf(context, step.timeline),
        atMs,
      });
    case "barrier":
      return yield* performBarrier(context, step.rule, step.seeWaiting);
    case "announce_opening": {
      const { epoch, rule } = step;
      const gap = { barrierAtMs: atMs, gapMs: null, atMs };
      return yield* commitCommand(context, { type: "opened", epoch, winner, rule, ...gap });
    }
    case "retire_rules":
      return yield* performRetireRules(context, step, winner);
    case "checkpoint":
      agent.checkpointingFor = step.handover;
      return runCoroutine(context, checkpoint(context, step.handover));
  }
}

/** Runs a checkpoint in the background. A stalled checkpointer delays it. */
function* checkpoint({ sim, node, agent }: SimStepContext, handover: number): SimCoroutine {
  const { proc } = node;
  const stallMs = (proc?.checkpointerStalledUntilMs ?? 0) - sim.world.nowMs;
  yield Math.max(0, stallMs) + randomBetween(sim.world, 2, 30);
  if (proc?.hasPostmaster && node.proc === proc) {
    writeProbe(sim, node, proc, "checkpoint");
    agent.checkpointed = handover;
  }
  agent.checkpointingFor = 0;
}

/** The primary updates the roles. Every server ends the walsenders of removed roles. */
function* setLogins(context: SimStepContext, members: ReadonlyMap<string, string>): SimCoroutine {
  const { node, sim } = context;
  const proc = requireSimServer(context);
  yield* requireSql(context);
  yield randomBetween(sim.world, 1, 10);
  if (node.proc !== proc) throw new StepFailed("It ended meanwhile");
  if (proc.mode === "primary") node.disk.roles = members;
  for (const stream of [...proc.senders]) {
    if (!members.has(roleName(stream.standby.id))) endSender(stream);
  }
}

function* moveAside(context: SimStepContext): SimCoroutine {
  yield 5;
  const { disk } = context.node;
  disk.kind = "empty";
  disk.wal = { records: [], tail: 0, history: [] };
  yield* saveSimState(context, { incarnation: null, founding: 0, epoch: 0 });
}

function* start(context: SimStepContext): SimCoroutine {
  const { node, agent, sim } = context;
  if (node.proc) throw new StepFailed("Processes are left");
  yield 1;
  if (node.disk.kind === "empty" || node.disk.marker) {
    throw new StepFailed("There is no data to start on");
  }
  renderClosed(node);
  // Fillers must not be there when a standby starts (R17).
  node.disk.knownTimeline = timelineOf(node.disk.wal);
  yield* saveSimState(context, { upstream: null });
  yield 1;
  if (node.proc) throw new StepFailed("Processes are left");
  const proc = startSimServer(sim, node);
  agent.rendered = { hba: "closed", rule: 0, upstream: null };
  agent.barrier = 0;
  agent.mayHaveBeenEmpty = false;
  // Stop waiting after a limit: recovery can be slow, and a rewound copy must stream first.
  const endMs = sim.world.nowMs + (node.saved.rewound > 0 ? 300 : 3000);
  const isGone = (): boolean => node.proc !== proc;
  while (!isGone() && proc.mode === "starting" && sim.world.nowMs < endMs) {
    yield 2;
  }
  if (isGone()) throw new StepFailed("It ended while it started");
}

function* startPrimary(context: SimStepContext, rule: SyncRule): SimCoroutine {
  const { node, agent, sim } = context;
  yield* saveSimState(context, { epoch: rule.epoch });
  renderClosed(node);
  node.disk.syncList = synchronousStandbyNames(rule);
  yield randomBetween(sim.world, 1, 60);
  if (node.proc) throw new StepFailed("Processes are left");
  checkStartAsPrimary(sim, node, rule.epoch);
  const proc = startSimServer(sim, node);
  proc.mode = "primary";
  proc.epoch = rule.epoch;
  countSimEvent(sim, "starts without recovery");
  yield randomBetween(sim.world, 1, 60);
  agent.rendered = { hba: "closed", rule: rule.number, upstream: null };
  agent.barrier = 0;
  agent.mayHaveBeenEmpty = rule.required === 0;
}

/** Stops the walreceiver, and only then records that the node has no upstream (R12). */
function* cutUpstream(context: SimStepContext, pledge = 0): SimCoroutine {
  const { node, sim } = context;
  yield 1;
  node.disk.conninfo = null;
  context.agent.rendered = { ...context.agent.rendered, upstream: null };
  reloadSimServer(sim, node);
  yield* waitInStep(context, () => !node.proc?.conninfo && !node.proc?.receiver, "Ending the walreceiver");
  yield* saveSimState(context, { upstream: null, pledge });
}

function* follow(context: SimStepContext, epoch: number, upstream: number, follows: number): SimCoroutine {
  const { node } = context;
  requireSimServer(context);
  const pledge = Math.max(node.saved.pledge, follows);
  yield* saveSimState(context, { upstream: { id: upstream, epoch }, epoch: follows, pledge });
  yield* stream(context, { id: upstream, epoch });
}

function* recoverFrom(context: SimStepContext, epoch: number, upstream: number): SimCoroutine {
  requireSimServer(context);
  yield* saveSimState(context, { upstream: { id: upstream, epoch }, pledge: epoch });
  yield* stream(context, { id: upstream, epoch: UNCOUNTED });
}

function* stream(context: SimStepContext, upstream: UpstreamMember): SimCoroutine {
  const { node, sim } = context;
  const { saved: { incarnation } } = node;
  yield 1;
  const copy = { id: node.id, incarnation: incarnation ?? 0 };
  const name = applicationName(copy, upstream.epoch);
  node.disk.conninfo = { upstream: upstream.id, name };
  if (node.proc) node.proc.replayingAtMs = sim.world.nowMs;
  reloadSimServer(sim, node);
  yield 1;
  context.agent.rendered = { ...context.agent.rendered, upstream };
}

function* close(context: SimStepContext): SimCoroutine {
  const { node, sim, agent } = context;
  const proc = requireSimServer(context);
  agent.barrier = 0;
  // The files first, then the server: an agent may die in between.
  node.areFilesClosed = true;
  yield randomBetween(sim.world, 0.2, 2);
  setHba(sim, node, false);
  yield* waitInStep(context, () => !proc.hbaOpen, "Closing", 1500);
  yield 1;
  for (const session of [...proc.sessions]) endSimSession(proc, session);
  proc.isReplayBlocked = false;
  if (isCatalogLocked(node)) {
    agent.mayHaveBeenEmpty = true;
    unlockCatalog(sim, node);
  }
  yield 2;
  agent.rendered = { ...agent.rendered, hba: "closed" };
}

function* open(context: SimStepContext): SimCoroutine {
  const { node, sim, agent } = context;
  const proc = requireSimServer(context);
  setHba(sim, node, true);
  agent.rendered = { ...agent.rendered, hba: "open" };
  yield* waitInStep(context, () => proc.hbaOpen, "Opening", 1500);
}

function* unblockReplay(context: SimStepContext): SimCoroutine {
  requireSimServer(context).isReplayBlocked = false;
  yield 5;
}

/** The archive has what the primary of the epoch has recycled. */
function* fetchWal(context: SimStepContext, { epoch, toLsn }: Extract<AgentStep, { kind: "fetch_wal" }>): SimCoroutine {
  const { node, sim } = context;
  const proc = requireSimServer(context);
  yield randomBetween(sim.world, 1, 30);
  const source = sim.nodes.get(grantOf(committedState(sim), epoch)?.winner.id ?? 0);
  if (!source || source.proc?.epoch !== epoch || node.proc !== proc) {
    throw new StepFailed("The archive does not answer");
  }
  checkJoin(sim, node, source);
  const { wal } = node.disk;
  for (const record of source.disk.wal.records.slice(wal.records.length)) {
    if (record.lsn >= toLsn) break;
    appendRecord(wal, record);
  }
  node.disk.roles = source.disk.roles;
  countSimEvent(sim, "fetches from the archive");
}

function* promote(context: SimStepContext, timeline: number): SimCoroutine {
  const { node, sim } = context;
  const proc = requireSimServer(context);
  // Fillers for the numbers between make the next free one the granted one (R17).
  node.disk.knownTimeline = Math.max(node.disk.knownTimeline, timeline - 1);
  yield 1;
  if (proc.mode !== "standby") throw new StepFailed("It is no standby");
  const { epoch } = node.saved;
  if (!proc.promoting) {
    proc.promoting = true;
    // Once requested, the promotion completes even if the agent dies.
    scheduleInServer(sim, node, proc, randomBetween(sim.world, 5, 80), () => {
      if (proc.mode === "standby") {
        promoteSimServer(sim, node, proc, { epoch, timeline });
      }
    });
  }
  yield* waitInStep(context, () => node.proc !== proc || proc.mode === "primary", "Promoting");
  yield randomBetween(sim.world, 0, 30);
}

/** Returns a timeline's switch point from its history. */
function switchOf({ node, sim }: SimStepContext, timeline: number): number {
  const state = committedState(sim);
  const grant = grantOf(state, node.saved.epoch);
  if (grant && continuesTimeline(state, grant)) return grant.startLsn;
  const { history } = node.disk.wal;
  const start = history.find((one) => one.timeline === timeline);
  if (!start) throw new StepFailed(`It is not on timeline ${timeline}`);
  return start.lsn;
}
