import { formatLsn, messageOf } from "../../base/mod.ts";
import { wantsCheckpoint } from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";
import {
  reloadSettings,
  resumeReplay,
  stopServer,
  updateServerFiles,
} from "./standby_steps.ts";

/** How long an owned setting may differ after the files were written; a reload takes a moment. */
const DRIFT_MS = 1000;
/** How long replay may be paused before the agent checks for insufficient settings. */
const PAUSED_MS = 1000;
/** The timeout of that check. */
const SHORTAGE_TIMEOUT_MS = 2000;
/** How long the checkpoint after a promotion may take. */
const CHECKPOINT_TIMEOUT_MS = 600_000;

/** Logs and reverts outside changes to owned settings, before a step overwrites them (R27). */
export async function undoDrift(agent: AgentState): Promise<void> {
  const { observations, options } = agent;
  const { drift, lsn } = observations.drift;
  const nowMs = options.clock.nowMs();
  if (drift.length === 0) {
    observations.driftFromLsn = lsn;
    return;
  }
  if (nowMs - observations.renderedAtMs < DRIFT_MS) return;
  for (const { name, expected, actual } of drift) {
    options.log(
      "warning",
      `${name} was changed to "${actual}", which pgraft undoes: it is "${expected}"`,
      { from: formatLsn(observations.driftFromLsn), to: formatLsn(lsn) },
    );
    if (name === "synchronous_standby_names") agent.mayHaveBeenEmpty = true;
  }
  await updateServerFiles(agent, {});
  await reloadSettings(agent);
}

/**
 * A standby pauses replay if certain settings are below its primary's. A restart raises them to the values in
 * pg_control (T30).
 */
export async function restartWithPrimaryLimits(
  agent: AgentState,
): Promise<void> {
  const { observations, view, options } = agent;
  const sinceMs = observations.replayPausedSinceMs;
  if (view?.server.kind !== "standby" || sinceMs === null) return;
  if (options.clock.nowMs() - sinceMs < PAUSED_MS) return;
  observations.replayPausedSinceMs = options.clock.nowMs();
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

/** Makes the checkpoint that others need before they are rewound to this primary, beside all steps (T17). */
export function keepCheckpointed(agent: AgentState): void {
  const { options: { id, instance, ports, log }, saved, view } = agent;
  if (agent.checkpointing || !view) return;
  const state = ports.state();
  const isAwaited = [...state.members.keys()].some((other) =>
    other !== id && ports.awaitsCheckpoint(other)
  );
  if (!wantsCheckpoint(state, view, isAwaited)) return;
  const { epoch } = saved;
  agent.checkpointing = true;
  agent.upkeepEnded = instance
    .ensureCheckpoint({ timeoutMs: CHECKPOINT_TIMEOUT_MS })
    .then(() => {
      agent.ownCheckpoint = epoch;
      agent.waker.wake();
    })
    .catch((error) => log("info", `No checkpoint yet: ${messageOf(error)}`))
    .finally(() => {
      agent.checkpointing = false;
    });
}

/** Removes the replaced data in the background once the clone streams (R29). */
export function dropOldData(agent: AgentState): void {
  const { view, options } = agent;
  const streams = view?.server.kind === "standby" && view.server.streaming;
  if (!agent.mayHaveOldData || !streams) return;
  agent.mayHaveOldData = false;
  agent.dropEnded = options.instance.dropOld().catch((error) => {
    options.log("warning", messageOf(error));
  });
}

/**
 * Performs a requested reload between steps. During a step it could activate prepared files too early (R22).
 */
export async function reloadIfRequested(
  { options, view }: AgentState,
): Promise<void> {
  const isThere = view?.server.kind === "primary" ||
    view?.server.kind === "standby";
  if (!isThere || !options.ports.takeReloadRequest()) return;
  await options.instance.keepClosed();
  await options.instance.reload({ settle: false });
}

/** The interval between checks of the server log's size. */
const LOG_INTERVAL_MS = 2000;

/** Rotates the server log in the background, because the disk may be slow. */
export function rotateServerLog(agent: AgentState): void {
  const { observations, options } = agent;
  const nowMs = options.clock.nowMs();
  if (nowMs - observations.logTurnedAtMs < LOG_INTERVAL_MS) return;
  observations.logTurnedAtMs = Infinity;
  agent.logEnded = options.instance.rotateLog().then(() => {}).catch(
    (error) => {
      options.log("warning", messageOf(error));
    },
  ).finally(() => {
    observations.logTurnedAtMs = options.clock.nowMs();
  });
}

/** The interval between checks that an outside start would yield a closed standby. */
const CLOSED_INTERVAL_MS = 5000;

/** Keeps the next start that of a closed standby, whoever orders it (R25). */
export async function keepNextStartClosed(agent: AgentState): Promise<void> {
  const { observations, options, view } = agent;
  const nowMs = options.clock.nowMs();
  const isThere = view?.server.kind === "primary" ||
    view?.server.kind === "standby";
  if (!isThere || nowMs - observations.closedAtMs < CLOSED_INTERVAL_MS) return;
  observations.closedAtMs = nowMs;
  await options.instance.keepClosed();
}
