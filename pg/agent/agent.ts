import { backoffMs, messageOf, pause, withTimeout } from "../../base/mod.ts";
import {
  type AgentStep,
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
import { updateDurableState } from "./durable_state_store.ts";
import { executeStep } from "./execute_step.ts";
import {
  clearFailures,
  logOnce,
  recordFailure,
  recordStart,
} from "./failures.ts";
import { holdGuard, releaseGuard } from "./guarding.ts";
import { beatUntilStopped } from "./heartbeat.ts";
import { dropOldData, endStaleJob } from "./job_runner.ts";
import { expireView, setViewReusable } from "./latest_view.ts";
import { confirmClusterState } from "./leader_contact.ts";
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
import { hurryStreaming } from "./observe_standby.ts";
import { cleanUpOrphans } from "./orphans.ts";
import { AGENT_POLL_MS, pollIntervalMs } from "./poll_interval.ts";
import type { Agent, AgentOptions } from "./ports.ts";
import { probeUntilStopped } from "./probing.ts";
import { reconcileHba } from "./reconcile_hba.ts";
import { keepRegistered } from "./registering.ts";
import { reportStopping } from "./report.ts";
import { reconcileLogin, undoDrift } from "./server_files.ts";
import { announceShutdown, stopRemovedServer } from "./shutdown.ts";
import { closeServer } from "./standby_steps.ts";
import { awaitHeldReaders } from "./stop_server.ts";
import { retainWal } from "./wal_supply.ts";

/** The interval between reports during a long step. */
const STEP_REPORT_MS = 200;
/** The delay after a failed step. It doubles with each failure. */
const RETRY = { firstMs: 50, maxMs: 2000 };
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
