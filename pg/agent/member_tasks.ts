import type { MemberTask, TaskOutcome } from "../cluster/mod.ts";
import { refreshConfigStatus } from "./configuring.ts";
import { setMustClone } from "./job_runner.ts";
import { isServerUp } from "./latest_view.ts";
import { stopServer, type WithRunningServer } from "./stop_server.ts";
import { requestPasswordRotation } from "./stores.ts";
import { noteValue, type Since } from "./timing.ts";

const DONE: TaskOutcome = { done: true, why: "" };
/** A task that has not started within this time expires. */
const MAX_AGE_MS = 600_000;

/** The operator's task for this member. */
export interface WithMemberTask extends WithRunningServer {
  readonly memberTask: {
    /** The number of the last started task; 0 for none. */
    started: number;
    /** The number of the pending task. */
    pending: Since<number>;
  };
}

/** Creates `agent.memberTask`. */
export function createMemberTaskPart(): WithMemberTask["memberTask"] {
  return { started: 0, pending: { value: 0, sinceMs: 0 } };
}

/** Runs the member's pending task when the agent is idle. */
export async function runPendingTask(agent: WithMemberTask): Promise<void> {
  const { ports, id } = agent.options;
  const { phase, members } = ports.state();
  const order = members.get(id)?.order ?? null;
  if (!order || order.outcome !== null || agent.jobs.running !== null) return;
  // Do not disturb a member during a change of primary.
  if (phase.kind !== "open" || phase.handover) return;
  const outcome = agent.memberTask.started === order.number
    ? outcomeOf(agent, order)
    : await begin(agent, order);
  if (outcome === null) return;
  await ports.propose({ type: "fulfil", id, number: order.number, outcome });
}

/** Starts a task. Returns the outcome if it is known at once. */
async function begin(
  agent: WithMemberTask,
  order: MemberTask,
): Promise<TaskOutcome | null> {
  const { options } = agent;
  const { number, kind } = order;
  const why = whyNot(agent, order);
  if (why !== null) return { done: false, why };
  if (kind === "restart" && awaitsRouters(agent, number)) return null;
  options.log("info", `An operator asks for a ${kind}`);
  agent.memberTask.started = number;
  switch (kind) {
    case "reload":
      await options.instance.reload();
      await refreshConfigStatus(agent);
      return DONE;
    case "restart":
      await stopServer(agent, "fast", "An operator asks for a restart");
      agent.waker.wake();
      return null;
    case "reinit":
      setMustClone(agent, true);
      agent.waker.wake();
      return null;
    case "password":
      requestPasswordRotation(agent);
      return null;
  }
}

/** A restart ends no session that the routers can move (R36). */
function awaitsRouters(agent: WithMemberTask, number: number): boolean {
  const { memberTask, options: { ports, clock } } = agent;
  const nowMs = clock.nowMs();
  memberTask.pending = noteValue(memberTask.pending, number, nowMs);
  return isServerUp(agent) &&
    !ports.areSessionsHeld(nowMs - memberTask.pending.sinceMs);
}

/** Since the request, the task may have expired or the member may have become primary. */
function whyNot(
  { observed: { view }, options: { ports } }: WithMemberTask,
  { kind, inPlace, atMs }: MemberTask,
): string | null {
  if (ports.wallMs() - atMs > MAX_AGE_MS) {
    return "The task has expired; request it again";
  }
  if (view?.server.kind !== "primary") return null;
  if (kind === "reinit") {
    return "The primary cannot be reinitialized: it is the source of all clones";
  }
  return kind === "restart" && !inPlace
    ? "The node has become the primary; request the restart again"
    : null;
}

/** The outcome of a started task; null while it runs. */
function outcomeOf(
  { observed: { view }, jobs, password, options: { ports } }: WithMemberTask,
  { kind }: MemberTask,
): TaskOutcome | null {
  const server = view?.server;
  switch (kind) {
    case "reload":
      return DONE;
    case "restart":
      return server?.kind === "standby" || server?.kind === "primary"
        ? DONE
        : null;
    case "password":
      return !password.mustRotate && ports.isAdmitted(password.current.verifier)
        ? DONE
        : null;
    case "reinit":
      return !jobs.mustClone && server?.kind === "standby" && server.streaming
        ? DONE
        : null;
  }
}
