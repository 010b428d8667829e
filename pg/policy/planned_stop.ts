/**
 * Coordinates a switchover or restart between the leader, the agents and the routers (R32, R36). Each derives the same
 * planned stop from the state and the reports. PostgreSQL stops once the target is ready and the routers hold their
 * sessions, or have timed out.
 *
 *     announced -> prepared -> target ready -> sessions held -> PostgreSQL stops
 *
 * A router is the proxy in front of PostgreSQL. It holds a session by making the client wait instead of disconnecting
 * it. Throughout this file, `preparedMs` is the time since the stop became prepared.
 *
 * @module
 */
import { type ClusterState, mayBePromoted, type MemberId, primaryId, SWITCHOVER } from "../cluster/mod.ts";
import { liveReports, type Observations, type PolicyFinding, type PolicyInput } from "./decision.ts";
import type { RouterReport } from "./report/planned_stop.ts";
import { areStandbysReady } from "./upgrade.ts";

/** A target may lack this much WAL when a switchover begins. */
const TARGET_LAG_BYTES = 64 * 1024;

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
    // The change of primary is under way, and any member may be promoted.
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

/** The router reports of all reachable nodes. */
export function liveRouters(observations: Observations): RouterReport[] {
  const routers: RouterReport[] = [];
  for (const { router } of liveReports(observations)) {
    if (router) routers.push(router);
  }
  return routers;
}

/** Whether the stop waits only for its target and the routers: a switchover's checkpoint is done (R32). */
export function isStopPrepared(state: ClusterState, observations: Observations): boolean {
  const { phase } = state;
  if (phase.kind !== "open") return false;
  // A restart needs no preparation.
  if (phase.switchover === null) return true;
  // The primary reports the number of the switchover once it has made the checkpoint.
  const primary = observations.get(primaryId(state))?.report?.primary;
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
  // Under heavy writes a target may never catch up, and its slots may never sync, so both requirements expire.
  const acceptsAnyLag = preparedMs >= SWITCHOVER.catchUpMs;
  const acceptsMissingSlots = preparedMs >= SWITCHOVER.slotsMs;
  return liveReports(observations).some((report) => {
    const { id, following, replayLsn, readyForSwitchover } = report;
    const member = members.get(id);
    const isWanted = target === null ? member && mayBePromoted(member) : id === target;
    const hasSlots = acceptsMissingSlots || missingSlots(state, observations, id).length === 0;
    const isIdle = !report.isStopping && readyForSwitchover === number;
    const isStreaming = following?.epoch === phase.epoch && following.streaming;
    const isLagging = primary && primary.replayLsn - replayLsn > TARGET_LAG_BYTES;
    const isCaughtUp = acceptsAnyLag || !isLagging;
    return isWanted && hasSlots && isIdle && isStreaming && isCaughtUp;
  });
}

/** Whether the stop may begin: each router holds its sessions, or has timed out. */
export function areSessionsHeld(observations: Observations, { id }: PlannedStop, preparedMs: number): boolean {
  const hasSlots = liveReports(observations).some(({ logicalSlots }) => logicalSlots?.length);
  // A router's own timeout is added to the time that the target may take to become ready.
  const targetMs = hasSlots ? SWITCHOVER.slotsMs : SWITCHOVER.catchUpMs;
  return liveRouters(observations).every((router) => {
    const isHolding = router.stop === id && router.stage === "held";
    const hasTimedOut = preparedMs >= targetMs + router.patienceMs;
    return isHolding || hasTimedOut;
  });
}

/** The primary's failover slots that a member could not serve. */
function missingSlots(state: ClusterState, observations: Observations, id: MemberId): string[] {
  const slotsOf = (member: MemberId): readonly string[] => observations.get(member)?.report?.logicalSlots ?? [];
  return slotsOf(primaryId(state)).filter((name) => !slotsOf(id).includes(name));
}

/** Names the slots that would be lost if a standby took over now. */
export function findMissingSlots(state: ClusterState, { observations }: PolicyInput): PolicyFinding[] {
  const findings: PolicyFinding[] = [];
  for (const member of state.members.values()) {
    if (!mayBePromoted(member) || observations.get(member.id)?.agent !== "alive") continue;
    const slots = missingSlots(state, observations, member.id);
    if (slots.length > 0) findings.push({ kind: "lacks_slots", member: member.id, slots });
  }
  return findings;
}

/** The longest time that any router may take to hold its sessions. It grows with their number. */
export function routerPatienceMs(observations: Observations): number {
  return Math.max(0, ...liveRouters(observations).map(({ patienceMs }) => patienceMs));
}
