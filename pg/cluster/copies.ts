import { present } from "../../base/mod.ts";
import type { ClusterState, Copy, Epoch, Grant, MemberId } from "./types.ts";

/** Whether two copies are the same data directory. */
export function isSameCopy(a: Copy | null, b: Copy | null): boolean {
  return a !== null && b !== null && a.id === b.id &&
    a.incarnation === b.incarnation;
}

/** Whether `copy` is among `copies`. */
export function hasCopy(copies: readonly Copy[], copy: Copy): boolean {
  return copies.some((one) => isSameCopy(one, copy));
}

/**
 * The `application_name` of a copy's replication connection: unique, explicit, never `*` (R3, T10, T11). It includes
 * the epoch, because an old conninfo still reaches a host that has become primary again. A standby that has not
 * recorded the new epoch must not confirm its commits: it would report a position in another epoch (R15).
 */
export function applicationName(
  { id, incarnation }: Copy,
  epoch: Epoch,
): string {
  return `pgraft_${id}_${incarnation.toString(36)}_${epoch}`;
}

/** An epoch without sync rules. A standby with it in its `application_name` confirms no commits. */
export const UNCOUNTED: Epoch = 0;

/** The name of a member's replication slot on its upstream. */
export function slotName(id: MemberId): string {
  return `pgraft_${id}`;
}

/** The group role of all members' replication roles. Nobody logs in as it. */
export const REPLICATION_GROUP = "pgraft_replication";

/** The role that a member uses to stream, clone and rewind. */
export function roleName(id: MemberId): string {
  return `${REPLICATION_GROUP}_${id}`;
}

/** Whether a slot name comes from {@linkcode slotName}. */
export function isSlotName(name: string): boolean {
  return /^pgraft_\d+$/.test(name);
}

/** A copy and the epoch for which it was configured to stream. */
export interface NamedCopy {
  readonly copy: Copy;
  readonly epoch: Epoch;
}

/** Parses a name made by {@linkcode applicationName}; null for other names. */
export function copyOfName(name: string): NamedCopy | null {
  const match = /^pgraft_(\d+)_([0-9a-z]+)_(\d+)$/.exec(name);
  if (!match) return null;
  const incarnation = parseInt(present(match[2], "an incarnation"), 36);
  return {
    copy: { id: Number(match[1]), incarnation },
    epoch: Number(match[3]),
  };
}

/** The newest epoch that was attempted, granted or not; 0 before the first. */
export function newestEpoch({ phase, grants }: ClusterState): Epoch {
  const granted = grants.at(-1)?.epoch ?? 0;
  return phase.kind === "sealing" ? Math.max(phase.epoch, granted) : granted;
}

/** The newest grant; null before the first. */
export function newestGrant({ grants }: ClusterState): Grant | null {
  return grants.at(-1) ?? null;
}

/** Returns an epoch's grant; null if there was none or it is no longer kept. */
export function grantOf({ grants }: ClusterState, epoch: Epoch): Grant | null {
  return grants.find((grant) => grant.epoch === epoch) ?? null;
}

/** The copy that is or is becoming the primary; null if there is none. */
export function currentPrimary(state: ClusterState): Copy | null {
  const { phase } = state;
  if (phase.kind !== "granted" && phase.kind !== "open") return null;
  return grantOf(state, phase.epoch)?.winner ?? null;
}

/** A member's copy; null while it has none. */
export function copyOf({ members }: ClusterState, id: MemberId): Copy | null {
  const incarnation = members.get(id)?.incarnation ?? null;
  return incarnation === null ? null : { id, incarnation };
}
