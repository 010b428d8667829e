/**
 * Keeps the replication roles and physical slots of the local server in line with the membership. A node that is being
 * removed keeps its access until no sync rule names it, because commits may still wait for it (R18).
 *
 * Each planner returns null if there is nothing to do.
 *
 * @module
 */
import {
  type ClusterState,
  type DatabaseNode,
  hasLeftRules,
  type MemberId,
  roleName,
  slotName,
} from "../../cluster/mod.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** How many trailing characters of a password verifier identify it in a report. */
const FINGERPRINT_CHARS = 12;

/** The members that may still receive data (R18). */
function admittedMembers(state: ClusterState): DatabaseNode[] {
  return [...state.members.values()].filter((member) => !hasLeftRules(state, member));
}

/** The physical slots that a member keeps for the others. */
export function wantedSlots(state: ClusterState, localId: MemberId): string[] {
  return admittedMembers(state).filter(({ id }) => id !== localId).map(({ id }) => slotName(id)).toSorted();
}

/**
 * Creates slots for all other members, and drops those of members that left. Standbys have them too, because a slot
 * that is missing after a promotion delays its standby by 5 s (T23).
 */
export function planSlots(state: ClusterState, { id, instance }: LocalView): AgentStep | null {
  const { slots } = instance;
  const wanted = wantedSlots(state, id);
  const isCurrent = wanted.length === slots.length && wanted.every((name) => slots.includes(name));
  return isCurrent ? null : { kind: "set_slots", wanted };
}

/**
 * Plans the step that enables the wanted replication roles and disconnects all others. A standby gets its roles from
 * the primary, but must terminate unwanted sessions itself.
 */
export function planLogins(state: ClusterState, view: LocalView): AgentStep | null {
  const { roles, users } = view.instance.logins;
  const members = new Map(admittedMembers(state).map(({ id, verifier }) => [roleName(id), verifier]));
  const isWanted = (name: string): boolean => members.has(name);
  const hasWantedRoles = roles.keys().every(isWanted) &&
    members.entries().every(([name, verifier]) => roles.get(name) === verifier);
  const mustChangeRoles = view.server.kind === "primary" && !hasWantedRoles;
  const hasUnwantedSession = !users.every(isWanted);
  return mustChangeRoles || hasUnwantedSession ? { kind: "set_logins", members } : null;
}

/** A short fingerprint of a verifier. A member looks for its own among those that the primary reports. */
export function verifierFingerprint(verifier: string): string {
  return verifier.slice(-FINGERPRINT_CHARS);
}

/** The fingerprints of the member passwords that this server accepts. */
export function acceptedFingerprints({ instance }: LocalView): string[] {
  return [...instance.logins.roles.values()].map(verifierFingerprint);
}

/**
 * Records in the Raft log that a leaving member has lost its access. The plan may have skipped a failing
 * {@linkcode planLogins}, so this checks that nothing is left to do there.
 */
export function planExclusion(state: ClusterState, view: LocalView): AgentStep | null {
  if (view.server.kind !== "primary" || planLogins(state, view) !== null) return null;
  const leaving = state.members.values().find((member) => !member.excluded && hasLeftRules(state, member));
  return leaving ? { kind: "propose", command: { type: "exclude", id: leaving.id } } : null;
}

/**
 * Drops a former primary's idle slots, whose last hot standby feedback would hold back vacuum forever. {@linkcode
 * planSlots} then recreates them. The slot of a member that cascades from this one stays.
 */
export function planIdleSlots(
  { members }: ClusterState,
  { id, instance }: LocalView,
): AgentStep | null {
  const { slots, idleSlots } = instance;
  const unused = [...members.values()]
    .filter(({ tags }) => tags.cascadeFrom !== id)
    .map((member) => slotName(member.id))
    .filter((name) => idleSlots.includes(name));
  const wanted = slots.filter((name) => !unused.includes(name));
  return wanted.length < slots.length ? { kind: "set_slots", wanted } : null;
}
