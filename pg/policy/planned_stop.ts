/**
 * Coordinates a switchover or restart between the leader, the agents and the routers (R32, R36). Each derives the same
 * planned stop from the state and the reports. PostgreSQL stops once the target is ready and the routers hold their
 * sessions, or have timed out.
 *
 * @module
 */
import { type ClusterState, type MemberId, primaryId, SWITCHOVER } from "../cluster/mod.ts";
import { isEligible } from "./candidates.ts";
import { currentReport, type Observations, type PolicyFinding, type PolicyInput } from "./decision.ts";
import type { AgentReport } from "./report/agent_report.ts";
import type { RouterReport } from "./report/planned_stop.ts";
import { areStandbysReady } from "./upgrade.ts";

/** A target may lack this much WAL when a switchover begins. */
const TARGET_LAG_BYTES = 64 << 10;

/** A switchover or restart, before which the routers hold the sessions that it would end (R36). */
export interface PlannedStop {
  /** An opaque key, equal on all nodes. Routers repeat it to say which stop they are ready for. */
  readonly id: string;
  /** The members whose PostgreSQL may be stopped or promoted. */
  readonly members: readonly MemberId[];
}

/** Returns the stop that the replicated state or a standby's agent announces; null for none. */
export function plannedStopOf(state: ClusterState, observations: Observations = new Map()): PlannedStop | null {
  const { phase, members, lastSwitchover } = state;
  const switchover = { id: `switchover ${lastSwitchover}`, members: [...members.keys()] };
  if (phase.kind === "sealing") {
    const isPlanned = phase.attempt.kind === "planned" || phase.attempt.kind === "upgrade";
    return isPlanned ? switchover : null;
  }
  if (phase.kind !== "open") return null;
  if (phase.switchover) {
    const { target } = phase.switchover;
    const primary = primaryId(state);
    return target === null ? switchover : { ...switchover, members: [primary, target] };
  }
  return plannedRestartsOf(state, observations);
}

/** Combines all pending restarts into one stop. Its ID changes whenever the set does. */
function plannedRestartsOf({ members }: ClusterState, observations: Observations): PlannedStop | null {
  const stops = new Map<MemberId, string>();
  for (const { id, serverStop } of liveReports(observations)) {
    if (serverStop) stops.set(id, serverStop);
  }

  for (const { id, task } of members.values()) {
    if (task?.kind === "restart" && task.outcome === null) stops.set(id, String(task.number));
  }
  if (stops.size === 0) return null;
  return { id: `stop ${[...stops.values()].toSorted()}`, members: [...stops.keys()] };
}

function liveReports(observations: Observations): AgentReport[] {
  return [...observations.keys()].flatMap((id) => currentReport(observations, id) ?? []);
}

/** The router reports of all reachable nodes. */
export function liveRouters(observations: Observations): RouterReport[] {
  return liveReports(observations).flatMap(({ router }) => router ?? []);
}

/** Whether the stop waits only for its target and the routers: a switchover's checkpoint is done (R32). */
export function isStopPrepared(state: ClusterState, observations: Observations): boolean {
  const { phase } = state;
  if (phase.kind !== "open") return false;
  const primary = observations.get(primaryId(state))?.report?.primary;
  if (phase.switchover === null) return true;
  return primary?.epoch === phase.epoch && primary.switchover === phase.switchover.number;
}

/**
 * Whether a pending switchover has a target that can take over at once: it has looked at its PostgreSQL since the
 * request, has nothing left to do, streams, is close behind (R32), and has the failover slots (R35). True for other
 * stops.
 *
 * @param preparedMs How long the stop has been prepared.
 */
export function isTargetReady(state: ClusterState, observations: Observations, preparedMs: number): boolean {
  const { phase, members } = state;
  if (phase.kind !== "open" || !phase.switchover) return true;
  if (state.upgrade?.stage === "holding") return areStandbysReady(state, observations);

  const { number, target } = phase.switchover;
  const primary = observations.get(primaryId(state))?.report;
  const minLsn = preparedMs >= SWITCHOVER.catchUpMs ? 0 : (primary?.replayLsn ?? 0) - TARGET_LAG_BYTES;
  return liveReports(observations).some((report) => {
    const { id, following, replayLsn, readyForSwitchover } = report;
    const member = members.get(id);
    const isWanted = target === null ? member && isEligible(member) : id === target;
    const hasSlots = preparedMs >= SWITCHOVER.slotsMs || missingSlots(state, observations, id).length === 0;
    const isIdle = !report.isStopping && readyForSwitchover === number;
    const isCaughtUp = following?.epoch === phase.epoch && following.streaming && replayLsn >= minLsn;
    return isWanted && hasSlots && isIdle && isCaughtUp;
  });
}

/** Whether the stop may begin: each router holds its sessions, or has timed out. */
export function areSessionsHeld(observations: Observations, { id }: PlannedStop, preparedMs: number): boolean {
  const hasSlots = liveReports(observations).some(({ logicalSlots }) => logicalSlots?.length);
  const targetMs = hasSlots ? SWITCHOVER.slotsMs : SWITCHOVER.catchUpMs;
  return liveRouters(observations).every(({ stop, stage, patienceMs }) =>
    (stop === id && stage === "held") || preparedMs >= targetMs + patienceMs
  );
}

/** The primary's failover slots that a member could not serve. */
function missingSlots(state: ClusterState, observations: Observations, id: MemberId): string[] {
  const slotsOf = (member: MemberId): readonly string[] => observations.get(member)?.report?.logicalSlots ?? [];
  return slotsOf(primaryId(state)).filter((name) => !slotsOf(id).includes(name));
}

/** Names the slots that would be lost if a standby took over now. */
export function findMissingSlots(state: ClusterState, { observations }: PolicyInput): PolicyFinding[] {
  return [...state.members.values()].filter(isEligible).flatMap(({ id: member }) => {
    const slots = observations.get(member)?.agent === "alive" ? missingSlots(state, observations, member) : [];
    return slots.length === 0 ? [] : { kind: "lacks_slots", member, slots };
  });
}

/** The longest time that any router may take to hold its sessions. It grows with their number. */
export function routerPatienceMs(observations: Observations): number {
  return Math.max(0, ...liveRouters(observations).map(({ patienceMs }) => patienceMs));
}
