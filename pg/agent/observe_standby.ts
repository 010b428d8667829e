import {
  type Clock,
  type Lsn,
  type PortState,
  probePort,
  sendSignal,
  withTimeout,
} from "../../base/mod.ts";
import type { OutsideView, ServerObservation } from "../instance/mod.ts";
import type { LocalView, StandbyServer, WalEnd } from "../policy/mod.ts";
import { OBSERVE_TIMEOUT_MS, type WithObserved } from "./latest_view.ts";
import type { AgentContext } from "./ports.ts";
import type { WithFiles } from "./server_files.ts";
import type { WithDurable } from "./stores.ts";
import { noteValue, type Since } from "./timing.ts";

/** How long replay may be paused before the agent checks for insufficient settings. */
const PAUSED_MS = 1000;
/** How long after a grant a standby is urged to stream. */
const HURRY_MS = 1000;
const NOT_PAUSED: Since<boolean> = { value: false, sinceMs: 0 };
/** How long to wait for a refusal. A timeout proves nothing. */
const REFUSAL_TIMEOUT_MS = 50;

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

/** An observation of the walreceiver's activity. */
interface UpstreamActivity {
  /** A value that changes with every message. */
  readonly messageId: string;
  /** How long ago the last message came, by the server's clock, which may jump. */
  readonly agoMs: number;
}

/** The activity of a standby's upstream. */
export interface WithUpstream extends AgentContext {
  readonly upstream: {
    /** Identifies the last message. */
    messageId: string;
    messageAtMs: number;
    checkedAtMs: number;
    /** The start of the wait for a stream, moved on by the time spent on replay. */
    unreachedSinceMs: number;
    /** Whether its port has refused a connection, with no sign of life since. */
    isRefusing: boolean;
    isProbing: boolean;
  };
}

/** Creates `agent.upstream`. */
export function createUpstreamPart(nowMs: number): WithUpstream["upstream"] {
  return {
    messageId: "",
    messageAtMs: nowMs,
    checkedAtMs: -Infinity,
    unreachedSinceMs: nowMs,
    isRefusing: false,
    isProbing: false,
  };
}

/**
 * Records when the upstream last sent a message. PostgreSQL's clock may jump, so the time is clamped to the interval
 * since the last observation.
 *
 * @param upstream The record to update.
 * @param sign The observation; null without a walreceiver.
 * @param nowMs The time on this node's own clock.
 */
export function recordUpstreamActivity(
  upstream: WithUpstream["upstream"],
  sign: UpstreamActivity | null,
  nowMs: number,
): void {
  const { checkedAtMs } = upstream;
  upstream.checkedAtMs = nowMs;
  if (sign === null || sign.messageId === upstream.messageId) return;
  upstream.messageId = sign.messageId;
  upstream.messageAtMs = Math.min(
    nowMs,
    Math.max(upstream.messageAtMs, checkedAtMs, nowMs - sign.agoMs),
  );
}

/**
 * Leaves the time since the last observation out of {@linkcode unreachedMs}: the standby had local WAL to replay, and
 * so did not ask for a stream. The silence before that still counts.
 */
function recordReplaying(
  upstream: WithUpstream["upstream"],
  nowMs: number,
): void {
  const beforeMs = Math.max(0, unreachedMs(upstream, upstream.checkedAtMs));
  upstream.unreachedSinceMs = nowMs - beforeMs;
}

/** How long the standby has waited in vain for a message of its upstream. */
function unreachedMs(
  { messageAtMs, unreachedSinceMs }: WithUpstream["upstream"],
  nowMs: number,
): number {
  return nowMs - Math.max(messageAtMs, unreachedSinceMs);
}

/** Records that the upstream's postmaster was alive at a time. */
export function recordSignOfLife(
  { upstream }: WithUpstream,
  atMs: number,
): void {
  upstream.messageAtMs = Math.max(upstream.messageAtMs, atMs);
}

/** Restarts the measurement of silence for a new upstream. */
export function recordNewUpstream(
  { upstream }: WithUpstream,
  nowMs: number,
): void {
  upstream.messageAtMs = nowMs;
  upstream.isRefusing = false;
}

/**
 * Records the state of the upstream's port. Silence does not undo a refusal: a killed container refuses connections
 * only for a moment, until the engine removes its name and address.
 *
 * @returns Whether the upstream counts as refusing.
 */
export function recordUpstreamPort(
  upstream: WithUpstream["upstream"],
  port: PortState["kind"],
): boolean {
  if (port !== "unknown") upstream.isRefusing = port === "refused";
  return upstream.isRefusing;
}

/**
 * Probes the upstream's port without delaying a failover. No signal ends a name lookup, and a lost DNS query takes
 * seconds. Each lookup holds a thread, so only one probe runs at a time.
 */
export async function probeUpstreamPort(
  upstream: WithUpstream["upstream"],
  clock: Clock,
  probe: (signal: AbortSignal) => Promise<PortState>,
): Promise<PortState["kind"]> {
  if (upstream.isProbing) return "unknown";
  upstream.isProbing = true;
  const ending = new AbortController();
  const probing = probe(ending.signal).finally(() =>
    upstream.isProbing = false
  );
  const result = await withTimeout(probing, {
    clock,
    timeoutMs: REFUSAL_TIMEOUT_MS,
  });
  ending.abort();
  return result?.value.kind ?? "unknown";
}
