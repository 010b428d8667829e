import { messageOf, pause } from "../../base/mod.ts";
import {
  isFenced,
  isWaiting,
  KEEPS_VIEW,
  type LocalView,
  plan,
  type Step,
} from "../policy/mod.ts";
import { type Body, createBody } from "./agent_state.ts";
import { keepConfigured, proveConfiguration } from "./configuring.ts";
import { readSaved } from "./durable_state_store.ts";
import { act } from "./execute_step.ts";
import { holdGuard, releaseGuard } from "./guarding.ts";
import { endStaleJob } from "./jobs.ts";
import {
  dropOldData,
  keepCheckpointed,
  keepNextStartClosed,
  liftShortage,
  reloadAsWished,
  turnLog,
  undoDrift,
} from "./maintenance.ts";
import { keepOrders } from "./member_tasks.ts";
import { look, lookAgain } from "./observe_node.ts";
import { endOrphans } from "./orphans.ts";
import { ownPassword } from "./password_file.ts";
import { POLL_MS, pollMs } from "./poll_interval.ts";
import type { Agent, AgentOptions } from "./ports.ts";
import { startProbing } from "./probing.ts";
import { readProven } from "./proven_config_store.ts";
import { keepLettingIn } from "./reconcile_hba.ts";
import { keepRegistered } from "./registering.ts";
import { readFiles } from "./server_files_store.ts";
import { pauseFor, retire, takeLeave } from "./shutdown.ts";
import { closeServer, keepLogin, save } from "./standby_steps.ts";

/** The interval between reports during a long step. */
const STEP_REPORT_MS = 200;
/** The delay after a failed step. It doubles with each failure. */
const FIRST_RETRY_MS = 50;
const MAX_RETRY_MS = 2000;
/** Steps that leave the last observation valid, except for changes that the agent itself tracks. */
const KEEP_LOOK: ReadonlySet<Step["kind"]> = new Set([
  ...KEEPS_VIEW,
  // These steps refresh the observation themselves.
  "promote",
  "announce_promotion",
  "barrier",
  "announce_opening",
  "propose",
]);

/** Steps that only start a background job. */
const IS_JOB: ReadonlySet<Step["kind"]> = new Set([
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
  const own = await ownPassword(directory);
  const body = createBody(options, await readSaved(directory), own);
  body.config = { ...body.config, proven: await readProven(directory) };
  body.lettingIn.inForce = await instance.acceptedRules();
  const files = await readFiles(directory);
  body.files = files ?? body.files;
  // Files written by an earlier version admit and use another replication role.
  if (files) body.login = "";
  if (files?.hba === "closed") {
    // The previous agent may have exited before the reload, or before all sessions had ended.
    body.rendered = { ...body.rendered, hba: "closing" };
  }
  instance.onConnectionLost(() => body.waker.poke());
  const forget = options.ports.onChange(() => body.waker.poke());
  const probing = startProbing(body);
  const running = run(body);
  const registering = keepRegistered(body);
  return {
    poke: () => body.waker.poke(),
    async stop(onStop): Promise<void> {
      await takeLeave(body, onStop);
      forget();
      body.stopping.abort();
      body.waker.poke();
      await probing.stop();
      await withinStop(body, Promise.all([running, registering]));
      await withinStop(
        body,
        Promise.all([
          body.jobEnded,
          body.upkeepEnded,
          body.logEnded,
          body.askingEnded,
          body.dropEnded,
          body.checkpointEnded,
          body.contactEnded,
        ]),
      );
      await end(body, onStop);
    },
  };
}

async function end(body: Body, onStop: "keep" | "stop"): Promise<void> {
  const { instance } = body.options;
  if (onStop === "stop" && await instance.postmaster()) {
    await instance.stop("fast");
  }
  await releaseGuard(body);
  await instance.close();
}

async function withinStop(body: Body, work: Promise<unknown>): Promise<void> {
  await Promise.race([work, pauseFor(body, STOP_TIMEOUT_MS)]);
}

async function run(body: Body): Promise<void> {
  await confirm(body);
  while (!body.stopping.signal.aborted) {
    try {
      await turn(body);
    } catch (error) {
      await noteFailure(body, messageOf(error));
    }
  }
}

/** Waits for a read-index. The state applied at startup may be outdated, so the agent must not act on it (R15). */
async function confirm(body: Body): Promise<void> {
  const { ports, log, clock } = body.options;
  let toldAtMs = -Infinity;
  while (!body.stopping.signal.aborted && !body.confirmed) {
    if (body.options.ports.isRemoved()) return;
    try {
      await ports.confirm();
      body.confirmed = true;
    } catch (error) {
      if (clock.nowMs() - toldAtMs >= TELL_INTERVAL_MS) {
        toldAtMs = clock.nowMs();
        log("info", `Waiting for a leader: ${messageOf(error)}`);
      }
      await watchAlone(body);
      await body.waker.nap(POLL_MS);
    }
  }
}

/**
 * Without a quorum the state cannot be trusted, but a primary that was left running is still supervised. It gets a
 * guard, and is fenced when no standby confirms commits (R8, R28).
 */
async function watchAlone(body: Body): Promise<void> {
  try {
    const view = await look(body);
    await adopt(body);
    const isOpen = view.server.kind === "primary" &&
      body.rendered.hba !== "closed";
    if (!isOpen || !isFenced(body.options.ports.state(), view)) return;
    body.options.log(
      "warning",
      "Closing PostgreSQL to clients: no standby confirms commits and there is no Raft leader",
    );
    await closeServer(body);
  } catch (error) {
    body.options.log("warning", messageOf(error));
  }
}

async function turn(body: Body): Promise<void> {
  if (body.options.ports.isRemoved()) return await retire(body);
  const before = body.view?.server.kind;
  const view = recentView(body) ?? await look(body);
  body.isViewGood = false;
  const { kind } = view.server;
  if (kind === "leftovers" && kind !== before) await endOrphans(body, view);
  await noteConsistent(body, view);
  await undoDrift(body);
  await liftShortage(body);
  keepCheckpointed(body);
  endStaleJob(body);
  const step = plan(body.options.ports.state(), view);
  if (isWaiting(step)) {
    if (body.job === null && !isFoundingFailed(body)) succeeded(body);
    await adopt(body);
    await keepLogin(body);
    await keepConfigured(body);
    await keepLettingIn(body);
    dropOldData(body);
    await keepNextStartClosed(body);
    await reloadAsWished(body);
    turnLog(body);
    // Run tasks last: they may stop the server, which the calls above assume is running.
    await keepOrders(body);
    await body.waker.nap(pollMs(body));
    return;
  }
  const startedAtMs = body.options.clock.nowMs();
  if (IS_JOB.has(step.kind) && startedAtMs < body.jobRetryAtMs) {
    // Sleep at most one poll interval, so that reports continue.
    const pauseMs = body.jobRetryAtMs - startedAtMs;
    await body.waker.nap(Math.min(pauseMs, pollMs(body)));
    return;
  }
  await actWhileTelling(body, step);
  const tookMs = body.options.clock.nowMs() - startedAtMs;
  body.options.log("debug", `Did ${step.kind}`, { ms: Math.round(tookMs) });
  // A job's outcome is known only when it ends.
  if (!IS_JOB.has(step.kind)) succeeded(body);
  body.isViewGood = KEEP_LOOK.has(step.kind);
  if (!body.isViewGood) body.lookedAtMs = -Infinity;
}

/** Records a successful start once PostgreSQL accepts queries. A rewound copy is then consistent. */
async function noteConsistent(
  body: Body,
  { server }: LocalView,
): Promise<void> {
  const answers = server.kind === "standby" || server.kind === "primary";
  if (answers) body.failedStarts = 0;
  if (answers && body.isUnproven) {
    body.isUnproven = false;
    await proveConfiguration(body);
  }
  if (answers && body.saved.rewound > 0) await save(body, { rewound: 0 });
}

/** Starts a guard for a primary that an earlier agent left running. */
async function adopt(body: Body): Promise<void> {
  if (body.view?.server.kind === "primary") await holdGuard(body);
}

/**
 * Returns the last observation if it can be reused: right after a step that keeps it valid, while it is very recent,
 * or for a pledge, which needs none.
 */
function recentView(body: Body): LocalView | null {
  const isYoung = body.options.clock.nowMs() - body.lookedAtMs < YOUNG_MS;
  const view = lookAgain(body);
  if (!view || body.job !== null) return null;
  const isPledge = plan(body.options.ports.state(), view).kind === "pledge";
  return body.isViewGood || isYoung || isPledge ? view : null;
}

async function actWhileTelling(body: Body, step: Step): Promise<void> {
  const { clock } = body.options;
  const ended = new AbortController();
  const telling = (async () => {
    while (!ended.signal.aborted) {
      await pause(clock, STEP_REPORT_MS, ended.signal);
      if (ended.signal.aborted) return;
      await look(body).catch(() => {});
      keepCheckpointed(body);
    }
  })();
  try {
    await act(body, step);
  } finally {
    ended.abort();
    await telling;
  }
}

function isFoundingFailed({ options, jobRetryAtMs, failures }: Body): boolean {
  const { clock, ports } = options;
  return failures > 0 && ports.state().phase.kind === "founding" &&
    clock.nowMs() < jobRetryAtMs + FOUNDING_FAILED_MS;
}

function succeeded(body: Body): void {
  if (body.failures === 0) return;
  body.failures = 0;
  body.failure = "";
}

async function noteFailure(body: Body, failure: string): Promise<void> {
  if (body.stopping.signal.aborted) return;
  body.failures += 1;
  body.lookedAtMs = -Infinity;
  if (failure !== body.failure) body.options.log("warning", failure);
  body.failure = failure;
  const retryMs = FIRST_RETRY_MS * 2 ** Math.min(body.failures - 1, 10);
  await body.waker.nap(Math.min(retryMs, MAX_RETRY_MS));
}
