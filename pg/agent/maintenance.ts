import { messageOf } from "../../base/mod.ts";
import { type Epoch, grantOf, newestEpoch } from "../cluster/mod.ts";
import { isServerUp } from "./latest_view.ts";
import { resumeReplay, takePausedReplayCheck } from "./observe_standby.ts";
import { stopServer, type WithRunningServer } from "./stop_server.ts";
import { noteValue, type Since } from "./timing.ts";

/** The interval between checks of the server log's size. */
const LOG_INTERVAL_MS = 2000;
/** The interval between checks that an outside start would yield a closed standby. */
const CLOSED_INTERVAL_MS = 5000;
/** The timeout of the check for settings below those of the primary. */
const SHORTAGE_TIMEOUT_MS = 2000;

/** How long a standby that has reached its new primary may take to stream. */
const DEAD_TIMELINE_MS = 3000;

/** When the periodic checks last ran. They run between steps, so they have no timers. */
export interface WithMaintenance extends WithRunningServer {
  readonly maintenance: {
    /** Infinite during a check. */
    logCheckedAtMs: number;
    nextStartCheckedAtMs: number;
    /** The epoch whose timeline the standby knows and does not follow; 0 for none. */
    stuck: Since<Epoch>;
    /** The last epoch in which it was restarted for that. */
    restartedEpoch: Epoch;
  };
}

/** Creates `agent.maintenance`. */
export function createMaintenancePart(
  nowMs: number,
): WithMaintenance["maintenance"] {
  return {
    logCheckedAtMs: nowMs,
    nextStartCheckedAtMs: nowMs,
    stuck: { value: 0, sinceMs: nowMs },
    restartedEpoch: 0,
  };
}

/**
 * A standby pauses replay if certain settings are below its primary's. A restart raises them to the values in
 * pg_control (T30).
 */
export async function restartWithPrimaryLimits(
  agent: WithMaintenance,
): Promise<void> {
  const { observed: { view }, options } = agent;
  if (view?.server.kind !== "standby" || view.server.unanswered) return;
  if (!takePausedReplayCheck(agent)) return;
  const short = await options.instance.settingsBelowPrimary({
    timeoutMs: SHORTAGE_TIMEOUT_MS,
  });
  // Respect a manual pause while the standby streams. Without a stream, the pause would prevent reconnecting.
  if (short.length === 0) {
    if (!view.server.streaming) await resumeReplay(agent);
    return;
  }
  const why = `The primary has higher values of ${short.join(", ")}`;
  await stopServer(agent, "fast", why);
}

/**
 * A standby that has fetched the history of a failed takeover aims at that timeline, even without any of its WAL.
 * It then refuses all timelines that do not descend from it. A start aims at the newest one.
 */
export async function leaveDeadTimeline(agent: WithMaintenance): Promise<void> {
  const {
    observed: { view },
    options: { ports, instance, clock },
    maintenance,
  } = agent;
  const state = ports.state();
  const grant = grantOf(state, newestEpoch(state));
  const isBehind = grant?.promoted &&
    view?.saved.upstream?.epoch === grant.epoch &&
    view.server.kind === "standby" &&
    !view.server.streaming && view.server.timeline < grant.timeline &&
    await instance.history(grant.timeline) !== null;
  maintenance.stuck = noteValue(
    maintenance.stuck,
    isBehind ? grant.epoch : 0,
    clock.nowMs(),
  );
  if (
    !isBehind || clock.nowMs() - maintenance.stuck.sinceMs < DEAD_TIMELINE_MS ||
    maintenance.restartedEpoch === grant.epoch
  ) return;
  if (view.server.kind !== "standby" || !view.server.replayDone) return;
  maintenance.restartedEpoch = grant.epoch;
  await stopServer(
    agent,
    "fast",
    `It does not follow timeline ${grant.timeline}, whose history it has`,
  );
}

/**
 * Performs a requested reload between steps. During a step it could activate prepared files too early (R22).
 */
export async function reloadIfRequested(agent: WithMaintenance): Promise<void> {
  const { options } = agent;
  if (!isServerUp(agent) || !options.ports.takeReloadRequest()) return;
  await options.instance.keepClosed();
  await options.instance.reload({ settle: false });
}

/** Rotates the server log in the background, because the disk may be slow. */
export function rotateServerLog(agent: WithMaintenance): void {
  const { maintenance, options } = agent;
  const nowMs = options.clock.nowMs();
  if (nowMs - maintenance.logCheckedAtMs < LOG_INTERVAL_MS) return;
  maintenance.logCheckedAtMs = Infinity;
  const task = options.instance.rotateLog().then(() => {}).catch(
    (error) => {
      options.log("warning", messageOf(error));
    },
  ).finally(() => {
    maintenance.logCheckedAtMs = options.clock.nowMs();
  });
  agent.tasks.own(task);
}

/** Keeps the next start that of a closed standby, whoever orders it (R25). */
export async function keepNextStartClosed(
  agent: WithMaintenance,
): Promise<void> {
  const { maintenance, options } = agent;
  const nowMs = options.clock.nowMs();
  if (
    !isServerUp(agent) ||
    nowMs - maintenance.nextStartCheckedAtMs < CLOSED_INTERVAL_MS
  ) return;
  maintenance.nextStartCheckedAtMs = nowMs;
  await options.instance.keepClosed();
}
