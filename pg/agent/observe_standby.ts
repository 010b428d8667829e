import {
  formatLsn,
  type PortState,
  probePort,
  readProcessStat,
  sendSignal,
} from "../../base/mod.ts";
import type { Lsn } from "../cluster/mod.ts";
import type { ServerObservation } from "../instance/mod.ts";
import type { LocalView, StandbyServer } from "../policy/mod.ts";
import type { WithDurable } from "./durable_state_store.ts";
import { OBSERVE_TIMEOUT_MS } from "./latest_view.ts";
import {
  NO_REPLAY_PROGRESS,
  type ReplayProgress,
  trackReplay,
} from "./replay_progress.ts";
import { noteValue, type Since } from "./since.ts";
import {
  probeUpstreamPort,
  recordUpstreamActivity,
  recordUpstreamPort,
  type WithUpstream,
} from "./upstream_activity.ts";

/** How long streaming may be down before the agent checks whether it can resume. */
const BROKEN_AFTER_MS = 300;
/** How long replay may be paused before the agent checks for insufficient settings. */
const PAUSED_MS = 1000;
/** How long after a grant a standby is urged to stream. */
const HURRY_MS = 1000;
const NOT_PAUSED: Since<boolean> = { value: false, sinceMs: 0 };

/** A standby's replay at the last observation (R13). */
export interface WithReplay extends WithDurable, WithUpstream {
  readonly replay: {
    progress: ReplayProgress;
    paused: Since<boolean>;
    /** The startup process, if it waited for WAL. */
    waitingPid: number | null;
    /** The cached timeline of the WAL segment that holds `endLsn`. */
    timeline: { readonly endLsn: Lsn; readonly timeline: number };
  };
}

/** Creates `agent.replay`. */
export function createReplayPart(): WithReplay["replay"] {
  return {
    progress: NO_REPLAY_PROGRESS,
    paused: NOT_PAUSED,
    waitingPid: null,
    timeline: { endLsn: -1, timeline: 0 },
  };
}

/** Builds the view of a standby, and tracks its replay and its upstream. */
export async function observeStandby(
  agent: WithReplay,
  seen: ServerObservation,
): Promise<StandbyServer> {
  const { replay, durable: { saved }, options } = agent;
  const nowMs = options.clock.nowMs();
  const receiveLsn = seen.receiveLsn ?? 0;
  const replayLsn = seen.replayLsn ?? 0;
  // A walreceiver sets the time of its last message when it starts, so each attempt to connect would look like one.
  const sign = seen.receiver?.status === "connecting"
    ? null
    : seen.receiver && {
      messageId: `${seen.receiver.lastMessageAt} ${receiveLsn}`,
      agoMs: seen.receiver.heardAgoMs ?? 0,
    };
  recordUpstreamActivity(agent.upstream, sign, nowMs);
  const streaming = seen.receiver?.status === "streaming";
  replay.progress = trackReplay(
    replay.progress,
    seen,
    nowMs,
    () => readProcessStat(seen.startupPid ?? 0)?.state === "S",
  );
  replay.paused = noteValue(replay.paused, seen.replayPaused, nowMs);
  replay.waitingPid = seen.startupWaits ? seen.startupPid : null;
  const endLsn = Math.max(receiveLsn, replayLsn);
  return {
    kind: "standby",
    endLsn,
    replayLsn,
    replayDone: replay.progress.isDone,
    receiver: seen.receiver !== null ||
      (seen.settings.get("primary_conninfo") ?? "") !== "",
    streaming,
    silentMs: nowMs - agent.upstream.messageAtMs,
    refused: saved.upstream !== null &&
      recordUpstreamPort(
        agent.upstream,
        streaming ? "listening" : await probeUpstream(agent),
      ),
    timeline: await timelineOf(agent, seen),
    sessions: seen.sessions,
    broken: streaming ? null : brokenStream(agent, endLsn, nowMs),
  };
}

/**
 * The timeline at the end of WAL, from the segment files. A standby may report an outdated timeline, which would hide
 * an ungranted promotion (R33).
 */
async function timelineOf(
  { replay, options }: WithReplay,
  { receiver, receiveLsn, replayLsn, timeline }: ServerObservation,
): Promise<number> {
  if (receiver?.status === "streaming") return receiver.receivedTli;
  const endLsn = Math.max(receiveLsn ?? 0, replayLsn ?? 0);
  if (replay.timeline.endLsn !== endLsn) {
    const found = await options.instance.timelineAt(endLsn);
    replay.timeline = { endLsn, timeline: found ?? timeline };
  }
  return replay.timeline.timeline;
}

async function probeUpstream(
  { upstream, durable: { saved }, options: { ports, clock } }: WithReplay,
): Promise<PortState["kind"]> {
  const member = ports.state().members.get(saved.upstream?.id ?? 0);
  if (member === undefined) return "unknown";
  return await probeUpstreamPort(
    upstream,
    clock,
    (signal) => probePort(member, signal),
  );
}

/**
 * Detects that the upstream has removed the WAL that this standby needs. It uses the upstream's report, because any
 * client can inject text into a server log.
 */
function brokenStream(
  { upstream, durable: { saved }, options: { ports } }: WithReplay,
  endLsn: Lsn,
  nowMs: number,
): string | null {
  const downMs = nowMs -
    Math.max(upstream.messageAtMs, upstream.followedAtMs);
  if (saved.upstream === null || downMs < BROKEN_AFTER_MS) return null;
  const { id } = saved.upstream;
  const oldestLsn = ports.oldestLogOf(id);
  if (oldestLsn === null || endLsn >= oldestLsn) return null;
  return `Node ${id} has no log from before ${formatLsn(oldestLsn)}, and ${
    formatLsn(endLsn)
  } comes next`;
}

/**
 * Resumes a paused replay, which blocks any change of upstream (R12, T37). A pause caused by insufficient settings
 * needs a restart instead (T30).
 */
export async function resumeReplay(agent: WithReplay): Promise<void> {
  const { replay, options: { instance, log } } = agent;
  if (!replay.paused.value) return;
  const timeoutMs = OBSERVE_TIMEOUT_MS;
  if ((await instance.settingsBelowPrimary({ timeoutMs })).length > 0) return;
  log("info", "Resuming the replay that somebody has paused");
  await instance.query("select pg_catalog.pg_wal_replay_resume()", [], {
    timeoutMs,
  });
  replay.paused = NOT_PAUSED;
}

/**
 * When the old timeline's stream ends, the startup process sleeps for up to `wal_retrieve_retry_interval` before it
 * asks for the new one, and the barrier waits as long. A signal ends that sleep.
 */
export function hurryStreaming(
  { replay, options: { ports } }: WithReplay,
  { server, saved, phaseMs }: LocalView,
): void {
  const { phase } = ports.state();
  const isAwaited = phase.kind === "granted" && phaseMs < HURRY_MS &&
    saved.upstream?.epoch === phase.epoch;
  if (!isAwaited || server.kind !== "standby" || server.streaming) return;
  if (replay.waitingPid !== null) sendSignal(replay.waitingPid, "SIGHUP");
  replay.waitingPid = null;
}

/** Whether a paused replay is due for a check. If so, the wait for the next check begins. */
export function takePausedReplayCheck(
  { replay, options }: WithReplay,
): boolean {
  const nowMs = options.clock.nowMs();
  const { value: isPaused, sinceMs } = replay.paused;
  if (!isPaused || nowMs - sinceMs < PAUSED_MS) return false;
  replay.paused = { value: true, sinceMs: nowMs };
  return true;
}

/** Forgets the replay of a stopped server. */
export function forgetReplay({ replay }: WithReplay): void {
  Object.assign(replay, createReplayPart());
}
