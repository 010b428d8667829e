import { type PortState, probePort, sendSignal } from "../../base/mod.ts";
import type { Lsn } from "../cluster/mod.ts";
import type { OutsideView, ServerObservation } from "../instance/mod.ts";
import type { LocalView, StandbyServer, WalEnd } from "../policy/mod.ts";
import type { WithDurable } from "./durable_state_store.ts";
import { OBSERVE_TIMEOUT_MS, type WithObserved } from "./latest_view.ts";
import type { WithFiles } from "./server_files.ts";
import { noteValue, type Since } from "./since.ts";
import {
  probeUpstreamPort,
  recordReplaying,
  recordUpstreamActivity,
  recordUpstreamPort,
  unreachedMs,
  type UpstreamActivity,
  type WithUpstream,
} from "./upstream_activity.ts";

/** How long replay may be paused before the agent checks for insufficient settings. */
const PAUSED_MS = 1000;
/** How long after a grant a standby is urged to stream. */
const HURRY_MS = 1000;
const NOT_PAUSED: Since<boolean> = { value: false, sinceMs: 0 };

/** A standby's replay at the last observation (R13). */
export interface WithReplay
  extends WithObserved, WithDurable, WithFiles, WithUpstream {
  readonly replay: {
    paused: Since<boolean>;
    /** The startup process, if it waited for WAL. */
    waitingPid: number | null;
    /** The last replay position that a query returned; null before the first. */
    lsn: Lsn | null;
    /** Whether the search for the end of WAL has more to read. */
    isReading: boolean;
    /** The postmaster that this agent has asked to promote. */
    promotingPid: number | null;
  };
}

/** Creates `agent.replay`. */
export function createReplayPart(): WithReplay["replay"] {
  return {
    paused: NOT_PAUSED,
    waitingPid: null,
    lsn: null,
    isReading: false,
    promotingPid: null,
  };
}

/** What is seen of a standby, with a query or without. */
interface StandbySigns extends
  Pick<
    StandbyServer,
    | "receiver"
    | "streaming"
    | "isReplayBlocked"
    | "sessions"
    | "unanswered"
    | "replayLsn"
    | "timeline"
  > {
  readonly activity: UpstreamActivity | null;
  readonly receiveLsn: Lsn;
  /** Replay counts as done if the WAL ends here or before. */
  readonly doneLsn: Lsn;
}

/** Builds the view of a standby from its answer. */
export function observeStandby(
  agent: WithReplay,
  postmaster: number,
  seen: ServerObservation,
): Promise<StandbyServer> {
  const { replay, options: { clock } } = agent;
  const { receiver, isReplayBlocked, sessions } = seen;
  const receiveLsn = seen.receiveLsn ?? 0;
  const replayLsn = seen.replayLsn ?? 0;
  const streaming = receiver?.status === "streaming";
  replay.paused = noteValue(replay.paused, seen.replayPaused, clock.nowMs());
  replay.waitingPid = seen.startupWaits ? seen.startupPid : null;
  replay.lsn = seen.replayLsn;
  return standbyOf(agent, postmaster, {
    // A walreceiver sets the time of its last message when it starts, so each attempt to connect would look like one.
    activity: receiver && receiver.status !== "connecting"
      ? {
        messageId: `${receiver.lastMessageAt} ${receiveLsn}`,
        agoMs: receiver.heardAgoMs ?? 0,
      }
      : null,
    receiver: receiver !== null ||
      (seen.settings.get("primary_conninfo") ?? "") !== "",
    streaming,
    receiveLsn,
    replayLsn,
    doneLsn: replayLsn,
    timeline: streaming ? receiver.receivedTli : seen.timeline,
    isReplayBlocked,
    sessions,
    unanswered: null,
  });
}

/**
 * Builds the view of a standby that answers no query (R37). Replay is known only to the segment. That is enough,
 * because a promotion replays the rest.
 */
export async function observeStandbyFromOutside(
  agent: WithReplay,
  postmaster: number,
  { receiver, replaying, isReplayBlocked, timeline }: OutsideView,
  unanswered: string,
): Promise<StandbyServer> {
  const { replay, files, options: { instance } } = agent;
  const flushLsn = receiver?.flushLsn ?? null;
  return await standbyOf(agent, postmaster, {
    activity: flushLsn === null ? null : { messageId: `${flushLsn}`, agoMs: 0 },
    receiver: receiver !== null || files.written.upstream !== null,
    streaming: flushLsn !== null,
    receiveLsn: flushLsn ?? 0,
    replayLsn: Math.max(replay.lsn ?? 0, replaying?.startLsn ?? 0),
    doneLsn: isReplayBlocked ? 0 : replaying?.endLsn ?? Infinity,
    timeline: await instance.timelineAt(flushLsn ?? 0) ?? timeline,
    isReplayBlocked,
    sessions: 0,
    unanswered,
  });
}

async function standbyOf(
  agent: WithReplay,
  postmaster: number,
  { activity, receiveLsn, doneLsn, ...signs }: StandbySigns,
): Promise<StandbyServer> {
  const { upstream, replay, durable: { saved }, options: { clock } } = agent;
  const last = agent.observed.view?.server;
  // The new timeline is in the files before recovery ends. That must not look like a promotion without a grant.
  if (replay.promotingPid === postmaster && last?.kind === "standby") {
    return last;
  }
  const { streaming, replayLsn } = signs;
  const nowMs = clock.nowMs();
  replay.isReading = false;
  const [end, port] = await Promise.all([
    streaming ? null : readWalEnd(agent, postmaster, replay.lsn),
    streaming || saved.upstream === null
      ? "listening" as const
      : probeUpstream(agent),
  ]);
  const endLsn = end?.lsn ?? Math.max(receiveLsn, replayLsn);
  const replayDone = (streaming || end !== null) && doneLsn >= endLsn;
  if (!streaming && !replayDone) recordReplaying(upstream, nowMs);
  recordUpstreamActivity(upstream, activity, nowMs);
  return {
    ...signs,
    kind: "standby",
    endLsn,
    isEndKnown: end !== null,
    replayDone,
    // A standby may report an outdated timeline, which would hide an ungranted promotion (R33).
    timeline: end?.timeline ?? signs.timeline,
    silentMs: nowMs - upstream.messageAtMs,
    refused: saved.upstream !== null && recordUpstreamPort(upstream, port),
    unreachedMs: streaming ? 0 : unreachedMs(upstream, nowMs),
  };
}

/** Runs a promotion. Until it fails, the standby counts as it was before. */
export async function whilePromoting(
  { replay, options: { instance } }: WithReplay,
  promote: () => Promise<void>,
): Promise<void> {
  replay.promotingPid = (await instance.postmaster())?.pid ?? null;
  try {
    await promote();
  } catch (error) {
    replay.promotingPid = null;
    throw error;
  }
}

/** Goes on with the search for the end of WAL in the files; null until it has got there (R37). */
export async function readWalEnd(
  { replay, durable: { saved }, options: { instance } }: WithReplay,
  postmaster: number,
  replayLsn: Lsn | null,
): Promise<WalEnd | null> {
  const run = `${postmaster} ${saved.incarnation} ${
    postmaster ? 0 : saved.rewound
  }`;
  const end = await instance.findWalEnd({ run, replayLsn }).catch((error) => {
    if (error instanceof Deno.errors.NotFound) return null;
    throw error;
  });
  replay.isReading = end === "reading";
  return end === "reading" ? null : end;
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
