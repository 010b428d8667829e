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
/** The interval while this node waits for another one. */
const SLOW_POLL_MS = 250;
/** The interval while the primary may have failed, or a failover waits for this node. */
const ALARM_POLL_MS = 20;
/** How long the fastest polling lasts after the upstream's agent becomes unreachable. */
const ALARM_MS = 500;
/** The interval while a change is expected, but is not urgent. */
const FAST_POLL_MS = 50;
/** A cluster with more members polls less often while its primary changes. */
const POLL_SCALE = { members: 3, maxFactor: 4 };
/** The upkeep that is periodic, and the least time between two of its runs. */
const PERIODIC_UPKEEP: readonly AgentStep["kind"][] = ["retain_wal", "rotate_log", "keep_closed"];
const UPKEEP_INTERVAL_MS = 5000;

/** Schedules the observations and the periodic upkeep. */
export class Pacing {
  /** When each kind of upkeep is due again. */
  readonly #dueAtMs = new Map<AgentStep["kind"], number>();
  /** Measures how long the upstream's agent has been lost. */
  readonly #alarm = new Stopwatch();

  constructor(private readonly ctx: Context, private readonly standby: Pick<Standby, "isScanningWal">) {}

  /** Whether an upkeep step is due. If so, its next interval begins. */
  claimIfDue({ kind }: AgentStep): boolean {
    const { nowMs } = this.ctx;
    // Any other step runs whenever it is planned.
    if (!PERIODIC_UPKEEP.includes(kind)) return true;

    const dueAtMs = this.#dueAtMs.get(kind);
    // The first request only starts the interval, so that upkeep does not slow down a start.
    const isFirstRequest = dueAtMs === undefined;
    const isDue = !isFirstRequest && nowMs >= dueAtMs;
    if (isFirstRequest || isDue) this.#dueAtMs.set(kind, nowMs + UPKEEP_INTERVAL_MS);
    return isDue;
  }

  /** The delay until the next observation. The first matching case applies. */
  pollIntervalMs(): number {
    const { state, view } = this.ctx;
    if (view?.standing !== "confirmed") return SLOW_POLL_MS;
    // Each observation continues the search for the end of WAL.
    if (this.standby.isScanningWal) return 0;

    const { id, server } = view;
    // pg_upgrade needs the CPU, and its end wakes all members. This takes precedence over the phase.
    if (state.upgrade?.stage === "paused") return server.kind === "stopped" ? SLOW_POLL_MS : FAST_POLL_MS;
    if (state.phase.kind === "sealing" || state.phase.kind === "granted") return failoverIntervalMs(state, view);
    // This server is about to be stopped on purpose, and the routers hold its sessions meanwhile.
    if (plannedStopOf(state)?.members.includes(id)) return FAST_POLL_MS;

    const isReplaying = server.kind === "standby" && !server.streaming && !server.replayDone;
    if (isReplaying || server.kind === "starting") return FAST_POLL_MS;
    return this.#steadyIntervalMs(server);
  }

  /**
   * The interval in normal operation. If the upstream's agent is lost, the leader cannot tell whether PostgreSQL died
   * with it. A refused connection proves that at once (R7), so the standby polls fast until it has seen one.
   */
  #steadyIntervalMs(server: ServerView): number {
    const { options, ports, state, saved, nowMs } = this.ctx;
    const { upstream } = saved;
    const isUpstreamAgentLost = upstream !== null && ports.reportOf(upstream.id) === null;
    const isAlarmed = isUpstreamAgentLost && server.kind === "standby" && !server.refused;
    // The stopwatch must also see the end of an alarm, so it is updated before any return.
    const alarmMs = this.#alarm.unchangedMs(isAlarmed, nowMs);
    if (!isAlarmed) return delayToNextTick(nowMs, Math.min(IDLE_POLL_MS, options.electionTimeoutMs / 2));
    // The agent has announced its stop, so its silence is expected.
    if (state.members.get(upstream.id)?.away) return SLOW_POLL_MS;
    // An agent may be down for a long time while its PostgreSQL keeps running.
    return alarmMs < ALARM_MS ? ALARM_POLL_MS : FAST_POLL_MS;
  }
}

/** The interval while the primary changes. */
function failoverIntervalMs(state: ClusterState, view: LocalView): number {
  const { id, server, job } = view;
  const isGranted = state.phase.kind === "granted";
  // A member of a remote site has nothing to do until the new primary accepts clients. That event wakes the agent, and
  // so does the end of a clone or rewind.
  if (isGranted && state.members.get(id)?.isRemote) return SLOW_POLL_MS;
  // A member that has reported its final position is woken by the leader's choice.
  if (isSealed(state, view)) return SLOW_POLL_MS;

  // Each observation is reported to all members, so the traffic grows with the square of the cluster's size.
  const factor = Math.min(Math.max(1, state.members.size / POLL_SCALE.members) ** 2, POLL_SCALE.maxFactor);
  if (isGranted && primaryId(state) !== id) {
    // The new primary waits for its standbys' WAL streams, not for their reports. A stopped server waits for it.
    return server.kind === "stopped" ? SLOW_POLL_MS : factor * FAST_POLL_MS;
  }

  // While a job or a start is in progress, observations would only take CPU time from it.
  const canOnlyWait = job !== null || server.kind === "starting";
  return factor * (canOnlyWait ? FAST_POLL_MS : ALARM_POLL_MS);
}
