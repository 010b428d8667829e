/**
 * Decides how often the agent's loop runs. Polling faster shortens a failover, but each observation costs a query and a
 * report to every member. So the agent polls fast only while the cluster may be waiting for this node.
 *
 * @module
 */
import { delayToNextTick } from "../../base/mod.ts";
import { type ClusterState, primaryId } from "../cluster/mod.ts";
import { type AgentStep, isSealed, type LocalView, plannedStopOf, type ServerView } from "../policy/mod.ts";
import type { Context } from "./core/context.ts";
import { Stopwatch } from "./core/timing.ts";
import type { Standby } from "./observe/standby.ts";

/** The idle poll interval. Events wake the agent earlier. */
const IDLE_POLL_MS = 500;
/** The interval while the primary's agent is stopped on purpose, or this one has no confirmed state. */
const SLOW_POLL_MS = 250;
/** The interval while the primary may have failed, or an epoch begins. */
const ALARM_POLL_MS = 10;
/** The interval of a standby that is about to stream from a winner. */
const CONNECTING_POLL_MS = 25;
/** How long the fastest polling lasts after the upstream's agent becomes unreachable. */
const ALARM_MS = 500;
/** The interval while a change is expected, but is not urgent. */
const FAST_POLL_MS = 50;
/** A cluster with more members polls less often while its primary changes. */
const POLL_SCALE = { members: 3, maxFactor: 4 };
/** The least time between two runs of periodic upkeep. */
const UPKEEP_INTERVALS_MS: Partial<Record<AgentStep["kind"], number>> = {
  retain_wal: 2000,
  rotate_log: 2000,
  keep_closed: 5000,
};

/** Schedules the observations and the periodic upkeep. */
export class Pacing {
  /** When each kind of upkeep is due again. */
  readonly #dueAtMs = new Map<AgentStep["kind"], number>();
  readonly #alarm = new Stopwatch();

  constructor(private readonly ctx: Context, private readonly standby: Pick<Standby, "isScanningWal">) {}

  /** Whether an upkeep step is due. If so, its next interval begins. */
  claimIfDue({ kind }: AgentStep): boolean {
    const { nowMs } = this.ctx;
    const intervalMs = UPKEEP_INTERVALS_MS[kind] ?? 0;
    // The first turn comes one interval after the step was first planned, which keeps it out of a start.
    const dueAtMs = this.#dueAtMs.get(kind) ?? nowMs + intervalMs;
    this.#dueAtMs.set(kind, nowMs < dueAtMs ? dueAtMs : nowMs + intervalMs);
    return nowMs >= dueAtMs;
  }

  /** The delay until the next observation. */
  pollIntervalMs(): number {
    const { state, view } = this.ctx;
    if (view?.standing !== "confirmed") return SLOW_POLL_MS;
    // Each observation continues the search for the end of WAL.
    if (this.standby.isScanningWal) return 0;

    const { id, server } = view;
    // pg_upgrade needs the CPU, and its end wakes all members.
    if (state.upgrade?.stage === "paused") return server.kind === "stopped" ? SLOW_POLL_MS : FAST_POLL_MS;
    if (state.phase.kind === "sealing" || state.phase.kind === "granted") return failoverIntervalMs(state, view);
    if (plannedStopOf(state)?.members.includes(id)) return FAST_POLL_MS;

    const isReplaying = server.kind === "standby" && !server.streaming && !server.replayDone;
    if (isReplaying || server.kind === "starting") return FAST_POLL_MS;
    return this.#steadyIntervalMs(server);
  }

  /**
   * The interval in normal operation. If the upstream's agent is lost, the leader needs this standby's evidence (R7).
   */
  #steadyIntervalMs(server: ServerView): number {
    const { options, ports, state, saved: { upstream }, nowMs } = this.ctx;
    const isUpstreamAgentLost = upstream !== null && ports.reportOf(upstream.id) === null;
    const isAlarmed = isUpstreamAgentLost && server.kind === "standby" && !server.refused;
    const alarmMs = this.#alarm.unchangedMs(isAlarmed, nowMs);
    if (!isAlarmed) return delayToNextTick(nowMs, Math.min(IDLE_POLL_MS, options.electionTimeoutMs / 2));
    if (state.members.get(upstream.id)?.away) return SLOW_POLL_MS;
    // An agent may be down for a long time while its PostgreSQL keeps running.
    return alarmMs < ALARM_MS ? ALARM_POLL_MS : FAST_POLL_MS;
  }
}

/** The interval while the primary changes. */
function failoverIntervalMs(state: ClusterState, view: LocalView): number {
  const { id, server, job } = view;
  const isGranted = state.phase.kind === "granted";
  // A remote site waits for the opening. That wakes the agent, and so does the end of a clone or rewind.
  if (isGranted && state.members.get(id)?.isRemote) return SLOW_POLL_MS;

  // Each observation is reported to all members, so the traffic grows with the square of the cluster's size.
  const factor = Math.min(Math.max(1, state.members.size / POLL_SCALE.members) ** 2, POLL_SCALE.maxFactor);
  if (isGranted && primaryId(state) !== id) {
    // Only the winner's reports are urgent now, but its barrier waits for the standbys to stream.
    const isConnecting = server.kind === "standby" && !server.streaming;
    return factor * (isConnecting ? CONNECTING_POLL_MS : FAST_POLL_MS);
  }

  // The grant wakes a sealed member. Until then its observations would only take CPU time from the others.
  const canOnlyWait = job !== null || server.kind === "starting" || isSealed(state, view);
  return factor * (canOnlyWait ? FAST_POLL_MS : ALARM_POLL_MS);
}
