import {
  type ClusterState,
  type Copy,
  copyOf,
  type Epoch,
  hasCopy,
  type HistoryRelation,
  isBeyondBranch,
  type Lsn,
  type MemberId,
  newestRule,
  positionOf,
  relationTo,
  slotName,
} from "../cluster/mod.ts";
import {
  type ActiveEpoch,
  hasData,
  HEALTHY_IDLE,
  idle,
  isRegisteredCopy,
  isUngrantedTimeline,
  markDataUngranted,
  planSlots,
  stopBrokenServer,
} from "./local_copy.ts";
import { planLogins } from "./logins.ts";
import { isEndKnown, standbyEndLsn } from "./plan_sealing.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView, StandbyServer } from "./view.ts";

/** Follows, rewinds or clones, decided by epochs (R29). */
export function planFollowing(
  state: ClusterState,
  active: ActiveEpoch,
  view: LocalView,
): AgentStep {
  if (!hasData(state, view)) return planClone(state, active, view);
  const { phase } = active;
  // Before the epoch opens, this standby may be the only one that can confirm the barrier (R21).
  const mayClone = phase.kind === "open" && view.server.kind !== "primary";
  if (view.mustClone && mayClone) {
    return planClone(state, active, view);
  }
  const { server } = view;
  switch (server.kind) {
    case "starting":
      return planStarting(state, active, view);
    case "hung":
      return mayOnlyBeSlow(active, server)
        ? idle("Waiting for PostgreSQL to answer")
        : stopBrokenServer(server);
    case "leftovers":
      return stopBrokenServer(server);
    case "primary": {
      // A server promoted without a grant is stopped at once, even during a pause (R33).
      const why = `Node ${active.grant.winner.id} is the primary`;
      return markDataUngranted(state, view, server.timeline) ??
        { kind: "stop", mode: "immediate", why };
    }
    case "stopped":
      if (isDamaged(view)) return planClone(state, active, view);
      return mayStartLater(state, active, view)
        ? idle("Delaying the start while the winner takes over")
        : { kind: "start" };
    case "standby":
      return planStandby(state, active, view, server);
  }
}

/** How long a stopped member leaves a shared machine or disk to a takeover that does not need it. */
const TAKEOVER_PATIENCE_MS = 300;

/** Whether enough other members have sealed to confirm the barrier. */
function mayStartLater(
  state: ClusterState,
  { phase, grant }: ActiveEpoch,
  { id, phaseMs }: LocalView,
): boolean {
  if (phase.kind !== "granted" || phaseMs >= TAKEOVER_PATIENCE_MS) return false;
  const sealed = state.history.find(({ epoch }) => epoch === phase.epoch)
    ?.sealed;
  const others = (sealed ?? []).filter((one) =>
    one.id !== id && one.id !== grant.winner.id && one.position !== null
  );
  return others.length >= Math.max(1, newestRule(state)?.required ?? Infinity);
}

/** How long a standby may fail to respond to its agent while a primary is open. */
export const HUNG_PATIENCE_MS = 10_000;

/**
 * Whether a standby may be slow rather than hung, as under heavy load. Crash recovery would cost more than waiting,
 * and on both standbys at once it would block the primary's writes. Before the epoch opens there is no time to wait.
 */
function mayOnlyBeSlow(
  { phase }: ActiveEpoch,
  { silentMs = Infinity }: Extract<LocalView["server"], { kind: "hung" }>,
): boolean {
  return phase.kind === "open" && silentMs < HUNG_PATIENCE_MS;
}

/**
 * A rewound copy becomes consistent only with WAL from the history that it was rewound to (R29). Until then its data
 * is unusable, so it must not confirm commits.
 */
function planStarting(
  state: ClusterState,
  active: ActiveEpoch,
  view: LocalView,
): AgentStep {
  const { saved, rendered } = view;
  const { phase: { epoch }, grant: { winner } } = active;
  if (saved.rewound === 0) return idle("PostgreSQL starts");
  if (saved.rewound !== epoch) return planClone(state, active, view);
  return saved.upstream === null || rendered.upstream === null
    ? { kind: "recover_from", epoch, upstream: winner.id }
    : idle("Recovering after the rewind");
}

/** Whether PostgreSQL failed to start so often that the data is considered damaged. */
function isDamaged({ failedStarts }: LocalView): boolean {
  return failedStarts >= MAX_START_FAILURES;
}

/** After this many failed starts the data is considered damaged. */
const MAX_START_FAILURES = 5;

function planStandby(
  state: ClusterState,
  active: ActiveEpoch,
  view: LocalView,
  server: StandbyServer,
): AgentStep {
  const { phase: { epoch }, grant } = active;
  const { saved, rendered } = view;
  const entering = planCopyRegistration(state, active, view);
  if (entering) return entering;
  // A standby that streams in this epoch has the primary's history, so it can be the upstream too.
  const upstream = view.cascade ?? grant.winner.id;
  const follows = saved.upstream?.id === upstream &&
    saved.upstream.epoch === epoch;
  if (follows && !isUngrantedTimeline(state, view, server.timeline)) {
    // The agent may have crashed after saving the upstream and before configuring PostgreSQL. The step is idempotent.
    if (rendered.upstream?.epoch !== epoch) {
      return { kind: "follow", epoch, upstream };
    }
    if (isBroken(state, view, server)) return planClone(state, active, view);
    if (rendered.rule !== 0) return { kind: "set_rule", rule: null };
    // Open only after streaming starts: clients must not read commits that only an old primary has (T21).
    if (server.streaming && rendered.hba !== "open") return { kind: "open" };
    return planLogins(state, view) ?? planSlots(state, view) ??
      (server.streaming
        ? planIdleSlots(state, view) ?? HEALTHY_IDLE
        : idle("Waiting for the primary"));
  }
  // Disconnect first: the position must stop growing before a decision rests on it.
  if (saved.upstream !== null || server.receiver) {
    return { kind: "cut_upstream" };
  }
  if (isUngrantedTimeline(state, view, server.timeline)) {
    return planClone(state, active, view);
  }
  // After a restart the end of WAL is unknown until replay finishes. A diverged tail would go unnoticed and count as
  // WAL of the new epoch (T12).
  if (!isEndKnown(state, view, server)) return { kind: "finish_replay" };
  const relation = relationOf(state, active, view, server);
  if (relation.kind === "prefix") {
    return { kind: "follow", epoch, upstream };
  }
  if (!server.replayDone) return idle("Replaying the local WAL");
  return relation.kind === "diverged"
    ? planRejoin(state, active, view, relation)
    : planClone(state, active, view);
}

/**
 * A former primary's slots keep WAL that nobody will ask for, and that a later rewind would have to copy. They are
 * dropped, and the next step creates them empty. The slot of a member that cascades from this one stays.
 */
function planIdleSlots(
  { members }: ClusterState,
  { id, slots, idleSlots = [] }: LocalView,
): AgentStep | null {
  const useless = [...members.values()]
    .filter(({ tags }) => tags.cascadeFrom !== id)
    .map((member) => slotName(member.id))
    .filter((name) => idleSlots.includes(name));
  const wanted = slots.filter((name) => !useless.includes(name));
  return wanted.length < slots.length ? { kind: "set_slots", wanted } : null;
}

/** Whether streaming can never resume: the next WAL was removed, or was never part of this history. */
function isBroken(
  state: ClusterState,
  { saved }: LocalView,
  { streaming, replayDone, replayLsn, timeline, broken }: StandbyServer,
): boolean {
  if (streaming || !replayDone) return false;
  return broken !== null ||
    isBeyondBranch(state, saved.epoch, timeline, replayLsn);
}

/**
 * Registers a new copy, which counts for nothing until then (R3). The previous copy is gone, so there is no point in
 * waiting for sync rules that name it. They stay as they are, and the new copy does not cover them.
 */
function planCopyRegistration(
  state: ClusterState,
  { phase: { epoch } }: ActiveEpoch,
  view: LocalView,
): AgentStep | null {
  const { id, saved: { incarnation } } = view;
  if (incarnation === null || isRegisteredCopy(state, view)) return null;
  const member = state.members.get(id);
  if (!member) return idle("Waiting to be registered");
  const replaces = member.incarnation;
  return {
    kind: "propose",
    command: { type: "enter", id, incarnation, replaces, epoch },
  };
}

function relationOf(
  state: ClusterState,
  { phase: { epoch } }: ActiveEpoch,
  { saved }: LocalView,
  server: StandbyServer,
): HistoryRelation {
  const position = positionOf(state, saved.epoch, standbyEndLsn(server));
  return relationTo(state, position, epoch);
}

function planRejoin(
  state: ClusterState,
  active: ActiveEpoch,
  view: LocalView,
  { sinceLsn, from }: Extract<HistoryRelation, { kind: "diverged" }>,
): AgentStep {
  const { phase: { epoch }, grant } = active;
  if (!grant.promoted) return idle("Waiting for the primary to promote");
  if (!view.canRewind || view.rewindFailed === epoch) {
    return planClone(state, active, view, { sinceLsn, from });
  }
  const source = grant.winner.id;
  if (view.isShutOut) return idle(shutOutBy(source));
  return view.source === "checkpointed"
    ? { kind: "rewind", epoch, source, sinceLsn, from }
    : { kind: "await_checkpoint", source };
}

function planClone(
  state: ClusterState,
  { phase: { epoch }, grant }: ActiveEpoch,
  view: LocalView,
  lost: { readonly sinceLsn: Lsn; readonly from: Epoch } | null = null,
): AgentStep {
  if (isHeldByRule(state, view)) {
    return { kind: "await_leave" };
  }
  if (!grant.promoted) return idle("Waiting for the primary to promote");
  // A dead primary cannot be cloned, and as long as this copy is intact it can still be sealed.
  if (view.source === "unheard") {
    return idle(`Waiting to hear node ${grant.winner.id}, to clone it`);
  }
  const { data } = view;
  if (data.kind === "unusable" && data.isForeign) return idle(data.why);
  if (view.isShutOut) return idle(shutOutBy(grant.winner.id));
  return { kind: "clone", epoch, source: grant.winner.id, lost };
}

function shutOutBy(primary: MemberId): string {
  return `Waiting until node ${primary} accepts this member's replication role`;
}

/** How long a copy that the newest sync rule omits waits for older rules to be retired. */
const LEAVE_PATIENCE_MS = 5000;

/**
 * Whether a sync rule of this epoch names the copy that a clone would discard (R4). There are two exceptions. Before
 * the barrier no commit of this epoch was acknowledged, and this member may be the only one that can confirm the
 * barrier (R21). And if the newest rule omits the copy but cannot be met without this member, it would never pass its
 * barrier and retire the older rules. Those stay in force, covered only by the primary, until the new copy is
 * registered.
 */
function isHeldByRule(state: ClusterState, view: LocalView): boolean {
  const { phase, rules } = state;
  const held: Copy | null = copyOf(state, view.id);
  if (phase.kind !== "open" || !held) return false;
  const newest = newestRule(state);
  const isLeftOut = newest !== null && !hasCopy(newest.standbys, held);
  if (isLeftOut && newest.standbys.length < newest.required) return false;
  if (isLeftOut && view.ruleMs >= LEAVE_PATIENCE_MS) return false;
  return rules.some(({ epoch, standbys }) =>
    epoch === phase.epoch && hasCopy(standbys, held)
  );
}
