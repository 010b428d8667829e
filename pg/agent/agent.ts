import {
  backoffMs,
  connectTo,
  delayToNextTick,
  type HostPort,
  messageOf,
  pause,
  pollUntil,
  withDeadline,
  withTimeout,
} from "../../base/mod.ts";
import {
  currentPrimary,
  newestEpoch,
  requiredStandbyCount,
} from "../cluster/mod.ts";
import {
  type AgentStep,
  isEligible,
  isFenced,
  isPledging,
  isWaiting,
  KEEPS_VIEW,
  type LocalView,
  mayStartUnconfirmed,
  plan,
} from "../policy/mod.ts";
import { type AgentState, loadAgentState } from "./agent_state.ts";
import { keepCheckpointed } from "./checkpoints.ts";
import { proveConfiguration, reconcileConfig } from "./configuring.ts";
import { executeStep } from "./execute_step.ts";
import {
  AGENT_POLL_MS,
  heartbeatIntervalMs,
  holdGuard,
  pollIntervalMs,
  releaseGuard,
} from "./guarding.ts";
import { cleanUpOrphans, dropOldData, endStaleJob } from "./job_runner.ts";
import {
  clearFailures,
  confirmClusterState,
  expireView,
  logOnce,
  recordFailure,
  recordStart,
  setViewReusable,
} from "./latest_view.ts";
import { reconcileLogicalSlots } from "./logical_slots.ts";
import {
  keepNextStartClosed,
  leaveDeadTimeline,
  reloadIfRequested,
  restartWithPrimaryLimits,
  rotateServerLog,
} from "./maintenance.ts";
import { runPendingTask } from "./member_tasks.ts";
import { observeNode, refreshView } from "./observe_node.ts";
import { hurryStreaming, recordSignOfLife } from "./observe_standby.ts";
import type { Agent, AgentOptions } from "./ports.ts";
import { probeUntilStopped } from "./probing.ts";
import { reconcileHba } from "./reconcile_hba.ts";
import { noteLateness, repeatOverdueReport, reportStopping } from "./report.ts";
import { reconcileLogin, undoDrift } from "./server_files.ts";
import { closeServer } from "./standby_steps.ts";
import { awaitHeldReaders, stopServer } from "./stop_server.ts";
import { rotatePassword, updateDurableState } from "./stores.ts";
import { retainWal } from "./wal_supply.ts";

/** The interval between reports during a long step. */
const STEP_REPORT_MS = 200;
/** The delay after a failed step. It doubles with each failure. */
const RETRY = { firstMs: 50, maxMs: 2000 };
/** How long a failed founder reports its failure and is skipped, unless it is the only candidate. */
const FOUNDING_FAILED_MS = 30_000;

/**
 * How long an observation counts as current. This saves little: the winner skipped one observation before a step in 7
 * measured failovers. But it keeps a waiting agent's observations apart. Without it each wake-up would query
 * PostgreSQL again.
 */
const YOUNG_MS = 5;
/** How long a stop waits for running work. */
const STOP_TIMEOUT_MS = 2000;
/** The interval between repeated log lines about waiting for a leader. */
const LOG_INTERVAL_MS = 60_000;
/** A report is overdue after this part of an election timeout. One tick later it is still in time. */
const OVERDUE = 0.55;
/** How long a shutdown waits for its announcement, and then for the new primary. */
const LEAVE_TIMEOUT_MS = 1500;
/** How long a switchover may be prepared. A container gets ten seconds for all of its stop. */
const PREPARE_TIMEOUT_MS = 6000;
/** When all nodes are stopped at once, the reports that say so arrive within this time. */
const OTHERS_STOP_MS = 150;

/** The poll interval of that wait. */
const LEAVE_POLL_MS = 10;
/** The interval between checks that a removed node's PostgreSQL is still stopped. */
const REMOVED_POLL_MS = 1000;
/** The interval between checks that the registration is current. */
const REGISTER_INTERVAL_MS = 500;

/** Steps that leave the last observation valid, except for changes that the agent itself tracks. */
const REUSES_VIEW: ReadonlySet<AgentStep["kind"]> = new Set([
  ...KEEPS_VIEW,
  // These steps refresh the observation themselves.
  "promote",
  "announce_promotion",
  "barrier",
  "announce_opening",
  "propose",
]);

/** Steps that only start a background job. */
const IS_JOB: ReadonlySet<AgentStep["kind"]> = new Set([
  "initialize",
  "adopt",
  "clone",
  "rewind",
]);

/**
 * Starts the agent. It reconciles the local PostgreSQL with the replicated state, step by step, and reports its
 * observations to all members.
 *
 * @param options The node, its PostgreSQL, and its interface to the cluster.
 * @returns The agent.
 */
export async function startAgent(options: AgentOptions): Promise<Agent> {
  const { directory, instance, clock } = options;
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  const agent = await loadAgentState(options);
  instance.onConnectionLost(() => agent.waker.wake());
  const forget = options.ports.onChange(() => agent.waker.wake());
  const probing = Promise.all([
    probeUntilStopped(agent),
    beatUntilStopped(agent),
  ]);
  const running = run(agent);
  const registering = keepRegistered(agent);
  return {
    probeTotals: () => agent.probe.totals,
    wake: () => agent.waker.wake(),
    report(): void {
      expireView(agent);
      agent.waker.wake();
    },
    async stop(onStop): Promise<void> {
      reportStopping(agent);
      await announceShutdown(agent, onStop);
      forget();
      agent.stopping.abort();
      agent.waker.wake();
      const limits = { clock, timeoutMs: STOP_TIMEOUT_MS };
      await withTimeout(Promise.all([probing, running, registering]), limits);
      await withTimeout(agent.tasks.settled(), limits);
      await end(agent, onStop);
    },
  };
}

async function end(agent: AgentState, onStop: "keep" | "stop"): Promise<void> {
  const { instance } = agent.options;
  if (onStop === "stop" && await instance.postmaster()) {
    await awaitHeldReaders(agent);
    await instance.stop("fast");
  }
  await releaseGuard(agent);
  await instance.close();
}

async function run(agent: AgentState): Promise<void> {
  await Promise.all([confirm(agent), startUnconfirmed(agent)]);
  while (!agent.stopping.signal.aborted) {
    try {
      await reconcileOnce(agent);
    } catch (error) {
      await noteFailure(agent, messageOf(error));
    }
  }
}

/** After a restart of all nodes, recovery need not wait for the election. */
async function startUnconfirmed(agent: AgentState): Promise<void> {
  const { ports, log } = agent.options;
  try {
    const view = await observeNode(agent);
    if (agent.contact.isConfirmed || ports.isRemoved()) return;
    if (!mayStartUnconfirmed(ports.state(), view)) return;
    await executeWhileReporting(agent, { kind: "start" });
  } catch (error) {
    log("warning", messageOf(error));
  }
  expireView(agent);
}

/** Waits for a read-index. The state applied at startup may be outdated, so the agent must not act on it (R15). */
async function confirm(agent: AgentState): Promise<void> {
  const { ports, log, clock } = agent.options;
  let loggedAtMs = -Infinity;
  while (!agent.stopping.signal.aborted && !agent.contact.isConfirmed) {
    if (ports.isRemoved()) return;
    try {
      await confirmClusterState(agent);
    } catch (error) {
      if (clock.nowMs() - loggedAtMs >= LOG_INTERVAL_MS) {
        loggedAtMs = clock.nowMs();
        log("info", `Waiting for a leader: ${messageOf(error)}`);
      }
      await superviseWithoutQuorum(agent);
      await agent.waker.sleep(AGENT_POLL_MS);
    }
  }
}

/**
 * Without a quorum the state cannot be trusted, but a primary that was left running is still supervised. It gets a
 * guard, and is fenced when no standby confirms commits (R8, R28).
 */
async function superviseWithoutQuorum(agent: AgentState): Promise<void> {
  try {
    const view = await observeNode(agent);
    await guardRunningPrimary(agent);
    const isOpen = view.server.kind === "primary" &&
      agent.files.rendered.hba !== "closed";
    if (!isOpen || !isFenced(agent.options.ports.state(), view)) return;
    agent.options.log(
      "warning",
      "Closing PostgreSQL to clients: no standby confirms commits and there is no Raft leader",
    );
    await closeServer(agent);
  } catch (error) {
    agent.options.log("warning", messageOf(error));
  }
}

async function reconcileOnce(agent: AgentState): Promise<void> {
  if (agent.options.ports.isRemoved()) return await stopRemovedServer(agent);
  const before = agent.observed.view?.server.kind;
  const view = recentView(agent) ?? await observeNode(agent);
  setViewReusable(agent, false);
  const { kind } = view.server;
  const isKeptStopped = agent.options.ports.state().members.get(view.id)
    ?.stopped;
  if (kind === "leftovers" && kind !== before && !isKeptStopped) {
    await cleanUpOrphans(agent, view);
  }
  await noteConsistent(agent, view);
  await undoDrift(agent);
  await reconcileLogicalSlots(agent, view);
  await restartWithPrimaryLimits(agent);
  await leaveDeadTimeline(agent);
  keepCheckpointed(agent);
  endStaleJob(agent);
  const step = plan(agent.options.ports.state(), view);
  if (isWaiting(step)) {
    if (agent.jobs.running === null && !isFoundingFailed(agent)) {
      clearFailures(agent);
    }
    hurryStreaming(agent, view);
    if (step.kind === "keep") logOnce(agent, step.why);
    await guardRunningPrimary(agent);
    await retainWal(agent);
    await reconcileLogin(agent);
    await reconcileConfig(agent);
    await reconcileHba(agent);
    dropOldData(agent);
    await keepNextStartClosed(agent);
    await reloadIfRequested(agent);
    rotateServerLog(agent);
    // Run tasks last: they may stop the server, which the calls above assume is running.
    await runPendingTask(agent);
    await agent.waker.sleep(pollIntervalMs(agent));
    return;
  }
  const startedAtMs = agent.options.clock.nowMs();
  if (IS_JOB.has(step.kind) && startedAtMs < agent.jobs.retryAtMs) {
    // Sleep at most one poll interval, so that reports continue.
    const pauseMs = agent.jobs.retryAtMs - startedAtMs;
    await agent.waker.sleep(Math.min(pauseMs, pollIntervalMs(agent)));
    return;
  }
  await executeWhileReporting(agent, step);
  const tookMs = agent.options.clock.nowMs() - startedAtMs;
  agent.options.log("debug", `Did ${step.kind}`, { ms: Math.round(tookMs) });
  // A job's outcome is known only when it ends.
  if (!IS_JOB.has(step.kind)) clearFailures(agent);
  if (REUSES_VIEW.has(step.kind)) setViewReusable(agent, true);
  else expireView(agent);
}

/** Records a successful start once PostgreSQL accepts queries. A rewound copy is then consistent. */
async function noteConsistent(
  agent: AgentState,
  { server }: LocalView,
): Promise<void> {
  if (server.kind !== "standby" && server.kind !== "primary") return;
  recordStart(agent, "ok");
  if (agent.config.isStartPending) await proveConfiguration(agent);
  if (agent.durable.saved.rewound > 0) {
    await updateDurableState(agent, { rewound: 0 });
  }
}

/** Starts a guard for a primary that an earlier agent left running. A standby needs none. */
async function guardRunningPrimary(agent: AgentState): Promise<void> {
  const server = agent.observed.view?.server;
  if (server?.kind === "primary") await holdGuard(agent);
  else if (server?.kind === "standby" && server.streaming) {
    await releaseGuard(agent);
  }
}

/**
 * Returns the last observation if it can be reused: right after a step that keeps it valid, while it is very recent,
 * or for a pledge, which needs none.
 *
 * Measured over 7 failovers on two overloaded cores: an observation took 2.3 ms at least and 7.1 ms in the median. The
 * winner skips three observations after steps (21 ms at the median) and usually one before its pledge (7 ms).
 */
function recentView(agent: AgentState): LocalView | null {
  const isYoung = agent.options.clock.nowMs() - agent.observed.atMs < YOUNG_MS;
  const view = refreshView(agent);
  if (!view || agent.jobs.running !== null) return null;
  const isPledge = isPledging(plan(agent.options.ports.state(), view));
  return agent.observed.isReusable || isYoung || isPledge ? view : null;
}

async function executeWhileReporting(
  agent: AgentState,
  step: AgentStep,
): Promise<void> {
  const { clock } = agent.options;
  const ended = new AbortController();
  const reporting = (async () => {
    while (!ended.signal.aborted) {
      await pause(clock, STEP_REPORT_MS, ended.signal);
      if (ended.signal.aborted) return;
      await observeNode(agent).catch(() => {});
      keepCheckpointed(agent);
    }
  })();
  try {
    await executeStep(agent, step);
  } finally {
    ended.abort();
    await reporting;
  }
}

function isFoundingFailed(
  { options, jobs, failures }: AgentState,
): boolean {
  const { clock, ports } = options;
  return failures.count > 0 && ports.state().phase.kind === "founding" &&
    clock.nowMs() < jobs.retryAtMs + FOUNDING_FAILED_MS;
}

async function noteFailure(agent: AgentState, failure: string): Promise<void> {
  if (agent.stopping.signal.aborted) return;
  expireView(agent);
  recordFailure(agent, failure);
  await agent.waker.sleep(backoffMs(agent.failures.count, RETRY));
}

/** Runs the agent's timer. It waits neither for PostgreSQL nor for the disk. */
async function beatUntilStopped(agent: AgentState): Promise<void> {
  const { options, stopping: { signal } } = agent;
  let isPinging = false;
  while (!signal.aborted) {
    const intervalMs = heartbeatIntervalMs(options);
    await pause(options.clock, intervalMs, signal);
    if (signal.aborted) return;
    const overdueMs = OVERDUE * options.electionTimeoutMs;
    noteLateness(agent, intervalMs);
    repeatOverdueReport(agent, overdueMs);
    if (agent.guard.expectsHeartbeats) agent.guard.process?.beat();
    if (isPinging) continue;
    isPinging = true;
    agent.tasks.own(
      pingUnattendedUpstream(agent, overdueMs).finally(() => isPinging = false),
    );
  }
}

/**
 * An idle primary without its agent sends nothing for seconds. If its postmaster answers, that counts as a message on
 * the stream, so that a dead agent is not taken for a dead primary (R7).
 */
async function pingUnattendedUpstream(
  agent: AgentState,
  overdueMs: number,
): Promise<void> {
  const { observed: { view }, options, stopping } = agent;
  const { ports, clock, electionTimeoutMs } = options;
  const { upstream } = agent.durable.saved;
  const member = ports.state().members.get(upstream?.id ?? 0);
  if (view?.server.kind !== "standby" || !view.server.streaming) return;
  if (!member || ports.silentMsOf(member.id) < overdueMs) return;
  const sentAtMs = clock.nowMs();
  const isAnswered = await withDeadline(
    clock,
    electionTimeoutMs,
    stopping.signal,
    (signal) => ping(member, signal),
  ).catch(() => false);
  if (!isAnswered || agent.durable.saved.upstream !== upstream) return;
  recordSignOfLife(agent, sentAtMs);
  expireView(agent);
  agent.waker.wake();
}

/** The kernel accepts a connection even for a frozen postmaster. Only a live one closes it, and logs nothing. */
async function ping(address: HostPort, signal: AbortSignal): Promise<boolean> {
  const connection = await connectTo(address, signal);
  await connection.closeWrite().catch(() => {});
  await connection.readable.pipeTo(new WritableStream(), { signal });
  return true;
}

/**
 * If the primary keeps running, announces that so that no failover starts (R8). Otherwise switches over first.
 */
async function announceShutdown(
  agent: AgentState,
  onStop: "keep" | "stop",
): Promise<void> {
  if (agent.observed.view?.server.kind !== "primary") return;
  const leaving = onStop === "keep"
    ? reportAgentStopped(agent, true)
    : handOver(agent);
  const bounded = leaving.catch((error) => {
    agent.options.log(
      "info",
      `Could not announce the shutdown: ${messageOf(error)}`,
    );
  });
  await withTimeout(bounded, {
    clock: agent.options.clock,
    timeoutMs: LEAVE_TIMEOUT_MS + (onStop === "keep" ? 0 : PREPARE_TIMEOUT_MS),
  });
}

/** Whether a standby that stays could take over, and enough others stay to confirm its commits. */
function hasSuccessor({ options: { ports } }: AgentState): boolean {
  const state = ports.state();
  const staying = [...state.members.values()].filter(({ id }) => {
    const report = ports.reportOf(id);
    return report?.role === "standby" && !report.isStopping;
  });
  const mayDegrade = state.mode === "quorum" && state.members.size === 2;
  return staying.some(isEligible) &&
    (mayDegrade || staying.length > requiredStandbyCount(state));
}

async function handOver(agent: AgentState): Promise<void> {
  const { ports, id, clock } = agent.options;
  if (!hasSuccessor(agent)) return;
  await pause(clock, OTHERS_STOP_MS);
  const { phase } = ports.state();
  if (phase.kind !== "open" || currentPrimary(ports.state())?.id !== id) return;
  if (!hasSuccessor(agent)) return;
  const { epoch } = phase;
  const until = (timeoutMs: number, holds: () => boolean): Promise<unknown> =>
    pollUntil(() => holds() || null, {
      clock,
      timeoutMs,
      everyMs: LEAVE_POLL_MS,
    });
  const isOver = (): boolean => newestEpoch(ports.state()) > epoch;
  await ports.propose({ type: "handover", epoch, target: null });
  await until(PREPARE_TIMEOUT_MS, () => isOver() || !hasSuccessor(agent));
  if (!isOver() && !hasSuccessor(agent)) {
    const number = ports.state().lastHandover;
    return void await ports.propose({ type: "drop_handover", epoch, number });
  }
  // The node stops in any case, so a slow checkpoint or target can't delay the switchover any longer.
  if (!isOver()) {
    await ports.propose({
      type: "attempt",
      epoch: epoch + 1,
      expected: { kind: "open", epoch },
      attempt: { kind: "planned", target: null },
      reason: "switchover",
      detail: `Node ${id} is being stopped`,
      lostAtMs: ports.wallMs(),
      atMs: ports.wallMs(),
    });
  }
  await until(LEAVE_TIMEOUT_MS, () => ports.state().phase.kind === "open");
}

/**
 * Stops PostgreSQL on a removed node, where clients would read stale data. The data is kept.
 */
async function stopRemovedServer(agent: AgentState): Promise<void> {
  const { instance } = agent.options;
  if (await instance.isOccupied()) {
    await stopServer(agent, "fast", "This node was removed from the cluster");
  }
  await agent.waker.sleep(REMOVED_POLL_MS);
}

/** Keeps the member and its address registered, and reports that its agent is back (R8). */
async function keepRegistered(agent: AgentState): Promise<void> {
  const { options, stopping } = agent;
  const { clock, log } = options;
  while (!stopping.signal.aborted) {
    try {
      if (agent.contact.isConfirmed) await registerOnce(agent);
    } catch (error) {
      log("info", `Could not register yet: ${messageOf(error)}`);
    }
    const delayMs = delayToNextTick(clock.nowMs(), REGISTER_INTERVAL_MS);
    await pause(clock, delayMs, stopping.signal);
  }
}

async function registerOnce(agent: AgentState): Promise<void> {
  const { id, address, version, mode, ports } = agent.options;
  const known = ports.state().members.get(id);
  const { host, port } = address;
  const { verifier } = agent.password.current;
  const isKnown = known?.host === host && known.port === port &&
    known.version === version &&
    known.verifier === verifier;
  const command = { type: "register", id, host, port, version, mode } as const;
  if (agent.password.mustRotate) {
    await rotatePassword(
      agent,
      (verifier) => ports.propose({ ...command, verifier }),
    );
    agent.waker.wake();
  } else if (!isKnown) {
    await ports.propose({ ...command, verifier });
  } else if (known.away && !agent.stopping.signal.aborted) {
    await reportAgentStopped(agent, false);
  }
}

/** Reports to the cluster whether PostgreSQL runs without its agent on purpose. */
async function reportAgentStopped(
  agent: AgentState,
  away: boolean,
): Promise<void> {
  const { id, ports } = agent.options;
  await ports.propose({ type: "away", id, away });
}
