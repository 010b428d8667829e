import { messageOf, pause } from "../../base/mod.ts";
import {
  type AgentStep,
  isFenced,
  isWaiting,
  KEEPS_VIEW,
  type LocalView,
  plan,
} from "../policy/mod.ts";
import { type AgentState, createAgentState } from "./agent_state.ts";
import { proveConfiguration, reconcileConfig } from "./configuring.ts";
import { loadDurableState } from "./durable_state_store.ts";
import { executeStep } from "./execute_step.ts";
import { holdGuard, releaseGuard } from "./guarding.ts";
import { endStaleJob } from "./jobs.ts";
import {
  dropOldData,
  keepCheckpointed,
  keepNextStartClosed,
  reloadIfRequested,
  restartWithPrimaryLimits,
  rotateServerLog,
  undoDrift,
} from "./maintenance.ts";
import { runPendingTask } from "./member_tasks.ts";
import { observeNode, refreshView } from "./observe_node.ts";
import { cleanUpOrphans } from "./orphans.ts";
import { loadMemberPassword } from "./password_file.ts";
import { AGENT_POLL_MS, pollIntervalMs } from "./poll_interval.ts";
import type { Agent, AgentOptions } from "./ports.ts";
import { startProbing } from "./probing.ts";
import { loadProvenConfig } from "./proven_config_store.ts";
import { reconcileHba } from "./reconcile_hba.ts";
import { keepRegistered } from "./registering.ts";
import { loadServerFiles } from "./server_files_store.ts";
import { announceShutdown, pauseFor, stopRemovedServer } from "./shutdown.ts";
import {
  closeServer,
  reconcileLogin,
  updateDurableState,
} from "./standby_steps.ts";

/** The interval between reports during a long step. */
const STEP_REPORT_MS = 200;
/** The delay after a failed step. It doubles with each failure. */
const FIRST_RETRY_MS = 50;
const MAX_RETRY_MS = 2000;
/** Steps that leave the last observation valid, except for changes that the agent itself tracks. */
const KEEP_LOOK: ReadonlySet<AgentStep["kind"]> = new Set([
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

/** How long an observation counts as current. */
const YOUNG_MS = 5;
/** How long a stop waits for running work. */
const STOP_TIMEOUT_MS = 2000;
/** The interval between repeated log lines about waiting for a leader. */
const TELL_INTERVAL_MS = 60_000;

/**
 * Starts the agent. It reconciles the local PostgreSQL with the replicated state, step by step, and reports its
 * observations to all members.
 *
 * @param options The node, its PostgreSQL, and its interface to the cluster.
 * @returns The agent.
 */
export async function startAgent(options: AgentOptions): Promise<Agent> {
  const { directory, instance } = options;
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  const own = await loadMemberPassword(directory);
  const agent = createAgentState(
    options,
    await loadDurableState(directory),
    own,
  );
  agent.config = { ...agent.config, proven: await loadProvenConfig(directory) };
  agent.lettingIn.inForce = await instance.acceptedRules();
  const files = await loadServerFiles(directory);
  agent.files = files ?? agent.files;
  // Files written by an earlier version admit and use another replication role.
  if (files) agent.login = "";
  if (files?.hba === "closed") {
    // The previous agent may have exited before the reload, or before all sessions had ended.
    agent.rendered = { ...agent.rendered, hba: "closing" };
  }
  instance.onConnectionLost(() => agent.waker.wake());
  const forget = options.ports.onChange(() => agent.waker.wake());
  const probing = startProbing(agent);
  const running = run(agent);
  const registering = keepRegistered(agent);
  return {
    wake: () => agent.waker.wake(),
    async stop(onStop): Promise<void> {
      await announceShutdown(agent, onStop);
      forget();
      agent.stopping.abort();
      agent.waker.wake();
      await probing.stop();
      await withinStop(agent, Promise.all([running, registering]));
      await withinStop(
        agent,
        Promise.all([
          agent.jobEnded,
          agent.upkeepEnded,
          agent.logEnded,
          agent.askingEnded,
          agent.dropEnded,
          agent.checkpointEnded,
          agent.contactEnded,
        ]),
      );
      await end(agent, onStop);
    },
  };
}

async function end(agent: AgentState, onStop: "keep" | "stop"): Promise<void> {
  const { instance } = agent.options;
  if (onStop === "stop" && await instance.postmaster()) {
    await instance.stop("fast");
  }
  await releaseGuard(agent);
  await instance.close();
}

async function withinStop(
  agent: AgentState,
  work: Promise<unknown>,
): Promise<void> {
  await Promise.race([work, pauseFor(agent, STOP_TIMEOUT_MS)]);
}

async function run(agent: AgentState): Promise<void> {
  await confirm(agent);
  while (!agent.stopping.signal.aborted) {
    try {
      await reconcileOnce(agent);
    } catch (error) {
      await noteFailure(agent, messageOf(error));
    }
  }
}

/** Waits for a read-index. The state applied at startup may be outdated, so the agent must not act on it (R15). */
async function confirm(agent: AgentState): Promise<void> {
  const { ports, log, clock } = agent.options;
  let toldAtMs = -Infinity;
  while (!agent.stopping.signal.aborted && !agent.confirmed) {
    if (agent.options.ports.isRemoved()) return;
    try {
      await ports.confirm();
      agent.confirmed = true;
    } catch (error) {
      if (clock.nowMs() - toldAtMs >= TELL_INTERVAL_MS) {
        toldAtMs = clock.nowMs();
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
      agent.rendered.hba !== "closed";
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
  const before = agent.view?.server.kind;
  const view = recentView(agent) ?? await observeNode(agent);
  agent.isViewGood = false;
  const { kind } = view.server;
  if (kind === "leftovers" && kind !== before) {
    await cleanUpOrphans(agent, view);
  }
  await noteConsistent(agent, view);
  await undoDrift(agent);
  await restartWithPrimaryLimits(agent);
  keepCheckpointed(agent);
  endStaleJob(agent);
  const step = plan(agent.options.ports.state(), view);
  if (isWaiting(step)) {
    if (agent.job === null && !isFoundingFailed(agent)) succeeded(agent);
    await guardRunningPrimary(agent);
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
  if (IS_JOB.has(step.kind) && startedAtMs < agent.jobRetryAtMs) {
    // Sleep at most one poll interval, so that reports continue.
    const pauseMs = agent.jobRetryAtMs - startedAtMs;
    await agent.waker.sleep(Math.min(pauseMs, pollIntervalMs(agent)));
    return;
  }
  await executeWhileReporting(agent, step);
  const tookMs = agent.options.clock.nowMs() - startedAtMs;
  agent.options.log("debug", `Did ${step.kind}`, { ms: Math.round(tookMs) });
  // A job's outcome is known only when it ends.
  if (!IS_JOB.has(step.kind)) succeeded(agent);
  agent.isViewGood = KEEP_LOOK.has(step.kind);
  if (!agent.isViewGood) agent.lookedAtMs = -Infinity;
}

/** Records a successful start once PostgreSQL accepts queries. A rewound copy is then consistent. */
async function noteConsistent(
  agent: AgentState,
  { server }: LocalView,
): Promise<void> {
  const answers = server.kind === "standby" || server.kind === "primary";
  if (answers) agent.failedStarts = 0;
  if (answers && agent.isUnproven) {
    agent.isUnproven = false;
    await proveConfiguration(agent);
  }
  if (answers && agent.saved.rewound > 0) {
    await updateDurableState(agent, { rewound: 0 });
  }
}

/** Starts a guard for a primary that an earlier agent left running. */
async function guardRunningPrimary(agent: AgentState): Promise<void> {
  if (agent.view?.server.kind === "primary") await holdGuard(agent);
}

/**
 * Returns the last observation if it can be reused: right after a step that keeps it valid, while it is very recent,
 * or for a pledge, which needs none.
 */
function recentView(agent: AgentState): LocalView | null {
  const isYoung = agent.options.clock.nowMs() - agent.lookedAtMs < YOUNG_MS;
  const view = refreshView(agent);
  if (!view || agent.job !== null) return null;
  const isPledge = plan(agent.options.ports.state(), view).kind === "pledge";
  return agent.isViewGood || isYoung || isPledge ? view : null;
}

async function executeWhileReporting(
  agent: AgentState,
  step: AgentStep,
): Promise<void> {
  const { clock } = agent.options;
  const ended = new AbortController();
  const telling = (async () => {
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
    await telling;
  }
}

function isFoundingFailed(
  { options, jobRetryAtMs, failures }: AgentState,
): boolean {
  const { clock, ports } = options;
  return failures > 0 && ports.state().phase.kind === "founding" &&
    clock.nowMs() < jobRetryAtMs + FOUNDING_FAILED_MS;
}

function succeeded(agent: AgentState): void {
  if (agent.failures === 0) return;
  agent.failures = 0;
  agent.failure = "";
}

async function noteFailure(agent: AgentState, failure: string): Promise<void> {
  if (agent.stopping.signal.aborted) return;
  agent.failures += 1;
  agent.lookedAtMs = -Infinity;
  if (failure !== agent.failure) agent.options.log("warning", failure);
  agent.failure = failure;
  const retryMs = FIRST_RETRY_MS * 2 ** Math.min(agent.failures - 1, 10);
  await agent.waker.sleep(Math.min(retryMs, MAX_RETRY_MS));
}
