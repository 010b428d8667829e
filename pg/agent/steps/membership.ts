import { messageOf, pause, pollUntil, withTimeout } from "../../../base/mod.ts";
import {
  currentPrimary,
  type MemberTask,
  newestEpoch,
  primaryId,
  requiredStandbyCount,
  SWITCHOVER,
  type TaskOutcome,
  zoneSidesOf,
} from "../../cluster/mod.ts";
import { countLocalMembers, isEligible, isHeldByEpoch, MAY_HAVE_OWN_WAL } from "../../policy/mod.ts";
import { type Context, Stopwatch } from "../core/context.ts";
import type { Jobs } from "./jobs.ts";
import type { AgentPorts } from "../core/ports.ts";
import type { ServerControl, ServerParts } from "./server.ts";
import type { ClusterParameters } from "../config/server_files.ts";

const DONE: TaskOutcome = { done: true, why: "" };
/** A task that has not started within this time expires. */
const MAX_AGE_MS = 600_000;
/** How long a copy that is to be discarded has to find the end of its WAL. */
const FIND_END_MS = 30_000;
/** How long a restart waits for a running standby to accept connections. */
const ACCEPT_WAIT_MS = 10_000;
/** When all nodes are stopped at once, the reports that say so arrive within this time. */
const OTHERS_STOP_MS = 150;

/** The poll interval of that wait. */
const LEAVE_POLL_MS = 10;

/** This member's dealings with the cluster: its registration, the operator's tasks, and its leaving. */
export class MemberDuties {
  readonly #ctx: Context;
  readonly #parameters: ClusterParameters;
  /** The number of the last started task; 0 for none. */
  startedTask = 0;
  readonly #pending = new Stopwatch();
  readonly #restarted = new Stopwatch();
  /** Whether an operator has requested a new password. */
  #mustRotate = false;
  #isLeaving = false;

  constructor({ ctx, parameters }: ServerParts, private readonly server: ServerControl, private readonly jobs: Jobs) {
    this.#ctx = ctx;
    this.#parameters = parameters;
  }

  /** Keeps the member, its address and its password registered, and reports that its agent is back (R8). */
  async register(): Promise<void> {
    const { ports, state, store, waker, options: { id, name, address: { host, port }, version, mode, place } } =
      this.#ctx;
    const known = state.members.get(id);
    const { verifier } = store.password;
    const isKnown = known?.host === host && known.port === port && known.version === version &&
      known.verifier === verifier && known.zone === place?.zone && known.name === name;
    const command = { type: "register", id, host, port, version, mode, ...name && { name }, ...place } as const;
    if (this.#mustRotate) {
      await store.rotatePassword((verifier) => ports.propose({ ...command, verifier }));
      this.#mustRotate = false;
      waker.wake();
    } else if (!isKnown) await ports.propose({ ...command, verifier });
    else if (known.away && !this.#isLeaving) {
      await ports.propose({ type: "away", id, away: false });
    }
  }

  /** Begins an operator's task, or reports its outcome. */
  async runTask(task: MemberTask): Promise<void> {
    const { ports, state, server, options: { id } } = this.#ctx;
    // The step before this one may have taken long.
    if (state.members.get(id)?.task !== task) return;
    const { number } = task;
    if (task.kind === "reinit" && server?.kind === "primary") {
      // It has won a failover meanwhile, so the task is refused after all.
      this.jobs.cancelClone();
      this.startedTask = 0;
    }
    const outcome = this.startedTask === number
      ? this.#isDone(task) && DONE
      : await this.#begin(task).catch((error) => ({ done: false, why: messageOf(error) }));
    if (outcome) await ports.propose({ type: "fulfil", id, number, outcome });
  }

  /** Starts a task. Returns the outcome if it is known at once. */
  async #begin(task: MemberTask): Promise<TaskOutcome | null> {
    const { pg, ports, log, waker, isUp, nowMs, state, saved, view } = this.#ctx;
    const { number, kind, discards = false } = task;
    const why = whyNot(this.#ctx, task);
    if (why !== null) return { done: false, why };
    const waitedMs = this.#pending.unchangedMs(number, nowMs);
    // A restart ends no session that the routers can move (R36).
    if (kind === "restart" && isUp && !ports.areSessionsHeld(waitedMs)) return null;
    if (discards) {
      const isHeld = view && isHeldByEpoch(state, view, newestEpoch(state));
      if (isHeld === null && waitedMs < FIND_END_MS) return null;
      if (!isHeld) return { done: false, why: MAY_HAVE_OWN_WAL };
    }
    log("info", `An operator asks for a ${kind}`);
    this.startedTask = number;
    switch (kind) {
      case "reload":
        await pg.reload();
        await this.#parameters.refreshStatus();
        return DONE;
      case "restart":
        this.jobs.cancelClone();
        this.server.resetStartFailures();
        await this.server.stop("fast", "An operator asks for a restart");
        waker.wake();
        return null;
      case "reinit":
        if (saved.reinit?.task !== number || !saved.reinit.isCloned) this.jobs.requestClone(number, discards);
        waker.wake();
        return null;
      case "password":
        this.#mustRotate = true;
        return null;
    }
  }

  #isDone({ kind, number, inPlace }: MemberTask): boolean {
    const { server, isUp, ports, store, view, nowMs } = this.#ctx;
    switch (kind) {
      case "reload":
        return true;
      case "restart":
        if (!isUp || inPlace) return isUp;
        // A standby rejects connections until it streams (T21), which it never does without a primary.
        return view?.rendered.hba === "open" || this.#restarted.unchangedMs(number, nowMs) >= ACCEPT_WAIT_MS;
      case "password":
        return !this.#mustRotate && ports.isAdmitted(store.password.verifier);
      case "reinit":
        return !this.jobs.mustClone && server?.kind === "standby" && server.streaming;
    }
  }

  /** If the primary keeps running, announces that so that no failover starts (R8). Otherwise switches over first. */
  async leave(onStop: "keep" | "stop"): Promise<void> {
    const { server, ports, log, clock, options: { id } } = this.#ctx;
    this.#isLeaving = true;
    const isAnnounced = onStop === "keep" && ports.state().members.get(id)?.away;
    if (server?.kind !== "primary" || isAnnounced) return;
    const leaving = onStop === "keep" ? ports.propose({ type: "away", id, away: true }) : switchOver(this.#ctx);
    const switchoverMs = onStop === "keep" ? 0 : SWITCHOVER.prepareAtStopMs + SWITCHOVER.sealAtStopMs;
    await withTimeout<unknown>(
      leaving.catch((error) => log("info", `Could not announce the shutdown: ${messageOf(error)}`)),
      { clock, timeoutMs: SWITCHOVER.openAtStopMs + switchoverMs },
    );
  }
}

/** Since the request, the task may have expired or the member may have become primary. */
function whyNot({ server, ports, saved }: Context, { number, kind, inPlace, atMs }: MemberTask): string | null {
  const hasBegun = saved.reinit?.task === number;
  if (!hasBegun && ports.wallMs() - atMs > MAX_AGE_MS) return "The task has expired; request it again";
  if (server?.kind !== "primary") return null;
  if (kind === "reinit") return "The primary cannot be reinitialized: it is the source of all clones";
  return kind === "restart" && !inPlace ? "The node has become the primary; request the restart again" : null;
}

/** Whether a standby that stays could take over, and enough others stay to confirm its commits. */
function hasSuccessor(ports: AgentPorts): boolean {
  const state = ports.state();
  const staying = [...state.members.values()].filter(({ id, isRemote }) => {
    const report = ports.reportOf(id);
    return !isRemote && report?.role === "standby" && !report.isStopping;
  });
  const mayDegrade = state.mode === "quorum" && countLocalMembers(state) === 2;
  return staying.some(isEligible) &&
    (mayDegrade ||
      staying.length > (zoneSidesOf(state, primaryId(state)) ? 1 : requiredStandbyCount(state)));
}

async function switchOver({ ports, clock, options: { id } }: Context): Promise<void> {
  if (!hasSuccessor(ports)) return;
  await pause(clock, OTHERS_STOP_MS);
  const { phase } = ports.state();
  if (phase.kind !== "open" || currentPrimary(ports.state())?.id !== id) return;
  if (!hasSuccessor(ports)) return;
  const { epoch } = phase;
  const until = (timeoutMs: number, holds: () => boolean): Promise<unknown> =>
    pollUntil(() => holds() || null, { clock, timeoutMs, everyMs: LEAVE_POLL_MS });
  const isOver = (): boolean => newestEpoch(ports.state()) > epoch;
  await ports.propose({ type: "switchover", epoch, target: null });
  await until(SWITCHOVER.prepareAtStopMs, () => isOver() || !hasSuccessor(ports));
  if (!isOver() && !hasSuccessor(ports)) {
    const number = ports.state().lastSwitchover;
    return void await ports.propose({ type: "cancel_switchover", epoch, number });
  }
  // The node stops in any case, so a slow checkpoint or target can't delay the switchover any longer.
  if (!isOver()) {
    await ports.propose({
      type: "attempt",
      epoch: epoch + 1,
      expected: { kind: "open", epoch },
      attempt: { kind: "planned", target: null },
      reason: "switchover",
      detail: { kind: "stopping", member: id },
      lostAtMs: ports.wallMs(),
      atMs: ports.wallMs(),
    });
  }
  // Only this node's seal covers a rule with k = 0. If the agent exited first, no standby could be promoted (R30).
  if (ports.state().rules.some(({ required }) => required === 0)) {
    await until(SWITCHOVER.sealAtStopMs, () => ports.state().phase.kind !== "sealing");
  }
  await until(SWITCHOVER.openAtStopMs, () => ports.state().phase.kind === "open");
}
