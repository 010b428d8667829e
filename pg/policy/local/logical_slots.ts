/**
 * Decides the settings that let logical replication slots survive a failover (R35). Standbys synchronize the primary's
 * slots, and consumers receive only WAL that enough standbys have flushed. Otherwise a subscriber could hold rows that
 * the next primary lacks.
 *
 * @module
 */
import {
  type ClusterState,
  currentPrimary,
  type FailoverSlot,
  hasDataDir,
  isReleasedReplica,
  type MemberId,
  newestRule,
  NO_SLOT_SETTINGS,
  slotName,
  type SlotSettings,
} from "../../cluster/mod.ts";
import { localEpoch } from "./local_data.ts";
import { wantedSlots } from "./plan_access.ts";
import type { PrimaryServer } from "./server_view.ts";
import type { LocalView } from "./view.ts";

/** What an agent knows about failover slots. */
export interface FailoverSlotFacts {
  /** The slots of the local server. */
  readonly local: readonly FailoverSlot[];
  /** The settings in its files. */
  readonly written: SlotSettings;
  /** The usable slots that a member reports; null if it does not report. */
  reportedBy(id: MemberId): readonly string[] | null;
}

/** The names of the slots that a consumer could read from. */
export function usableSlotNames(slots: readonly FailoverSlot[]): string[] {
  return slots.filter(({ isUsable }) => isUsable).map(({ name }) => name);
}

/** The settings that failover slots need. A server that is not up keeps those that are already written. */
export function wantedSlotSettings(state: ClusterState, view: LocalView, facts: FailoverSlotFacts): SlotSettings {
  const { server } = view;
  if (server.kind === "primary") return primarySettings(state, view, server, facts);
  if (server.kind === "standby") return standbySettings(state, view, facts);
  return facts.written;
}

/** The slots of all other members, except those of read replicas, for which no consumer waits (R52). */
function awaitableSlots(state: ClusterState, localId: MemberId): string[] {
  const replicaSlots = [...state.members.keys()].filter((id) => isReleasedReplica(state, id)).map(slotName);
  return wantedSlots(state, localId).filter((name) => !replicaSlots.includes(name));
}

function primarySettings(
  state: ClusterState,
  view: LocalView,
  server: PrimaryServer,
  facts: FailoverSlotFacts,
): SlotSettings {
  // A deposed primary is about to be stopped, and must not release more WAL to its consumers.
  if (!localEpoch(state, view)) return facts.written;
  if (facts.local.length === 0) return NO_SLOT_SETTINGS;
  // PostgreSQL waits for every listed slot, so listing all other members is the safe fallback.
  const slots = awaitedStandbySlots(state, view, server) ?? awaitableSlots(state, view.id);
  return { sendsFeedback: true, syncs: false, standbySlots: slots.join(",") };
}

/** A standby lists the other members' slots in advance, so that a promotion needs no change of settings. */
function standbySettings(state: ClusterState, view: LocalView, facts: FailoverSlotFacts): SlotSettings {
  const { local, written } = facts;
  const onPrimary = primarySlots(state, view, facts);
  // While the primary does not report, the written settings tell whether it had slots.
  const primaryHasSlots = onPrimary ? onPrimary.length > 0 : written.standbySlots !== "";
  const isNeeded = local.length > 0 || primaryHasSlots;
  if (!isNeeded) return NO_SLOT_SETTINGS;

  // PostgreSQL copies slots only from a primary. A slot that nothing advances must not hold vacuum back.
  const isDirect = view.peers.cascade === null;
  return {
    sendsFeedback: isDirect,
    // After an error the slot sync worker pauses for ten seconds, so it starts only when it can succeed.
    syncs: isDirect && (written.syncs || onPrimary !== null),
    standbySlots: awaitableSlots(state, view.id).join(","),
  };
}

/**
 * The slots of the standbys that consumers wait for; null while too few stream. WAL that k standbys of the sync rule
 * have flushed is as safe as an acknowledged commit, so a standby that is down can be left out.
 */
function awaitedStandbySlots(
  state: ClusterState,
  { rendered }: LocalView,
  { standbys }: PrimaryServer,
): string[] | null {
  const rule = newestRule(state);
  if (!rule || rendered.hba === "closed") return null;
  const streaming = standbys.filter((standby) => standby.streaming).map((standby) => standby.copy);
  // With k = 0 there are no synchronous standbys, so consumers wait for any that stream.
  const awaited = rule.required === 0 ? streaming : streaming.filter((dataDir) => hasDataDir(rule.standbys, dataDir));
  const names = awaited.filter(({ id }) => !isReleasedReplica(state, id)).map(({ id }) => slotName(id));
  const slots = [...new Set(names)].toSorted();
  return slots.length >= rule.required ? slots : null;
}

/** The slots of the open primary that this standby streams from; null if there is none, or it does not report. */
function primarySlots(
  state: ClusterState,
  { server, rendered }: LocalView,
  facts: FailoverSlotFacts,
): readonly string[] | null {
  const { phase } = state;
  const isStreaming = server.kind === "standby" && server.streaming;
  const followsOpenPrimary = phase.kind === "open" && rendered.upstream?.epoch === phase.epoch;
  const primary = currentPrimary(state);
  return isStreaming && followsOpenPrimary && primary ? facts.reportedBy(primary.id) : null;
}

/**
 * A former primary's own slots, which block the synchronization of slots with the same names. They stay until it
 * streams from an open primary, because it may become the primary again before that.
 */
export function supersededSlots(state: ClusterState, view: LocalView, facts: FailoverSlotFacts): string[] {
  if (primarySlots(state, view, facts) === null) return [];
  return facts.local.filter(({ isSynced }) => !isSynced).map(({ name }) => name);
}

/** The slots that are not yet synchronized or dropped: on this standby, or on any that streams from this primary. */
export function unsettledSlots(state: ClusterState, view: LocalView, facts: FailoverSlotFacts): string[] {
  const local = usableSlotNames(facts.local);
  const { server } = view;
  if (server.kind === "primary") {
    if (state.phase.kind !== "open") return [];
    // Only a standby that reports can be known to lack a slot. A silent one is ignored.
    return local.filter((name) =>
      server.standbys.some(({ copy }) => facts.reportedBy(copy.id)?.includes(name) === false)
    );
  }

  const onPrimary = primarySlots(state, view, facts);
  if (onPrimary === null) return [];
  const missing = onPrimary.filter((name) => !local.includes(name));
  const obsolete = local.filter((name) => !onPrimary.includes(name));
  return [...missing, ...obsolete];
}
