import type { Lsn } from "../../../base/mod.ts";
import {
  type ClusterState,
  type Copy,
  copyOf,
  type Epoch,
  hasCopy,
  hasLostOwnWal,
  holdsLostWal,
  isBeyondBranch,
  mayBeAcknowledged,
  nameOf,
  newestRule,
  type Position,
  positionOf,
  recordOf,
  relationTo,
  slotName,
} from "../../cluster/mod.ts";
import {
  type ActiveEpoch,
  hasData,
  HEALTHY_IDLE,
  idle,
  isHeldByEpoch,
  isRegisteredCopy,
  isUngrantedTimeline,
  knownPosition,
  lacksRoomForWal,
  markDataUngranted,
  planLogins,
  planSlots,
  stopBrokenServer,
  underWay,
} from "./local_data.ts";
import { dueTask, isReinitDue } from "./plan_upkeep.ts";
import type { AgentStep, DivergedWal, LocalView, ServerView, StandbyServer } from "./view.ts";

/**
 * The next step of a member that is not the epoch's winner. Epochs decide whether it follows, rewinds or clones (R29).
 *
 * A member without data clones, and so does one that must replace its copy, once the epoch is open. A copy that may
 * have the only trace of acknowledged commits is kept as it is (R38). For any other, the steps lead to a running
 * standby: a broken server or a primary is stopped, and a stopped one is started.
 * {@linkcode planStandby} then compares its history with the epoch's.
 */
export function planFollowing(state: ClusterState, active: ActiveEpoch, view: LocalView): AgentStep {
  if (!hasData(state, view)) return planClone(state, active, view);
  const { phase } = active;
  const kept = planKeeping(state, active, view);
  // Before the epoch opens, this standby may be the only one that can confirm the barrier (R21). So a reinit waits
  // for the opening, unless the standby cannot stream without it.
  const cannotStream = kept !== null || view.crashLoop !== undefined || view.jobFailure !== undefined;
  const mayClone = (phase.kind === "open" || cannotStream) && view.server.kind !== "primary";
  if (view.mustClone && mayClone) return planClone(state, active, view);
  if (kept) return kept;
  const { server } = view;
  // If the winner fails before it opens, a site that has not followed it needs no rewind across the link (R46).
  const awaitsOpening = phase.kind === "granted" && state.members.get(view.id)?.isRemote &&
    view.saved.upstream === null;
  if (awaitsOpening && (server.kind === "stopped" || server.kind === "standby")) {
    return idle("awaits_opening");
  }
  switch (server.kind) {
    case "starting":
      return planStarting(state, active, view, server);
    case "hung":
    case "leftovers":
      return stopBrokenServer(server);
    case "primary": {
      // A server promoted without a grant is stopped at once, even during a pause (R33).
      const why = `${nameOf(state, active.grant.winner.id)} is the primary`;
      return markDataUngranted(state, view, server.timeline) ?? { kind: "stop", mode: "immediate", why };
    }
    case "stopped":
      if (view.crashLoop && isProvenUnusable(state, active, view, server)) return planClone(state, active, view);
      if (view.crashLoop?.isRetryDue === false) return idle({ kind: "start_failed", text: view.crashLoop.error });
      return mayStartLater(state, active, view) ? idle("start_delayed") : { kind: "start" };
    case "standby":
      return planStandby(state, active, view, server);
  }
}

/** A copy with WAL that its primary had lost is neither rewound nor cloned. It runs closed, if it can (R38). */
function planKeeping(state: ClusterState, { phase: { epoch } }: ActiveEpoch, view: LocalView): AgentStep | null {
  const { server, saved, rendered } = view;
  // A copy that does not start has no position, but its WAL may be the only one.
  const position = server.kind === "stopped" && view.crashLoop
    ? knownPosition(state, { ...view, failedStarts: 0 })
    : server.kind === "standby" && saved.upstream === null
    ? knownPosition(state, view)
    : null;
  if (position === null || !holdsLostWal(state, position, epoch)) return null;
  if (server.kind === "standby" && rendered.hba !== "closed") return { kind: "close" };
  return { kind: "keep", why: { kind: "holds_lost_wal", position } };
}

/** Whether enough other members have sealed to confirm the barrier. */
function mayStartLater(
  state: ClusterState,
  { phase, grant }: ActiveEpoch,
  { id, phaseMs, deadlines }: LocalView,
): boolean {
  if (phase.kind !== "granted" || phaseMs >= deadlines.rejoinDelayMs) return false;
  const sealed = recordOf(state, phase.epoch)?.sealed;
  const others = (sealed ?? []).filter((one) => one.id !== id && one.id !== grant.winner.id && one.position !== null);
  return others.length >= Math.max(1, newestRule(state)?.required ?? Infinity);
}

/**
 * A rewound copy becomes consistent only with WAL from the history that it was rewound to (R29). Until then its data is
 * unusable, so it must not confirm commits.
 */
function planStarting(
  state: ClusterState,
  active: ActiveEpoch,
  view: LocalView,
  { end, replayLsn }: Extract<ServerView, { kind: "starting" }>,
): AgentStep {
  const { saved, rendered, noProgressMs } = view;
  const { phase: { epoch }, grant: { winner } } = active;
  if (saved.rewound === 0) return end?.isShort ? planClone(state, active, view) : idle("starting");
  if (saved.rewound !== epoch) return planClone(state, active, view);
  if (saved.upstream === null || rendered.upstream === null) {
    return { kind: "recover_from", epoch, upstream: winner.id };
  }
  const isReplaying = noProgressMs < view.deadlines.stuckMs;
  const gap = end?.isShort && planGap(state, active, view, { endLsn: end.lsn, replayLsn: replayLsn ?? 0, isReplaying });
  if (gap) return gap;
  return end?.isShort && replayLsn !== undefined && noProgressMs >= view.deadlines.rewoundNoProgressMs
    ? planClone(state, active, view)
    : idle("recovering_rewind");
}

/** How far WAL from the archive may be ahead of replay. It bounds the disk space. */
export const FETCH_AHEAD_BYTES = 128 << 20;

/** If the upstream has removed the WAL that comes next, takes it from the archive, or else clones (R41). */
function planGap(
  state: ClusterState,
  active: ActiveEpoch,
  view: LocalView,
  { endLsn, replayLsn, isReplaying }: { readonly endLsn: Lsn; readonly replayLsn: Lsn; readonly isReplaying: boolean },
): AgentStep | null {
  const { upstreamOldestLsn: toLsn, mayFetchWal } = view;
  const { phase: { epoch }, grant } = active;
  if (toLsn === null || endLsn >= toLsn || !grant.promoted) return null;
  if (!mayFetchWal) return planClone(state, active, view);
  // The archive's last record may go on in the upstream's first segment. PostgreSQL asks for that when it gets there.
  if (isReplaying && view.fetchedFromLsn === endLsn) return null;
  return replayLsn === 0 || endLsn - replayLsn < FETCH_AHEAD_BYTES
    ? { kind: "fetch_wal", epoch, fromLsn: endLsn, toLsn }
    : null;
}

/**
 * Whether the files of a server that does not start prove that it could not follow even if it did. Failed starts
 * alone prove nothing: the cause may be a permission or a missing library.
 */
function isProvenUnusable(
  state: ClusterState,
  { phase: { epoch } }: ActiveEpoch,
  view: LocalView,
  { end }: Extract<ServerView, { kind: "stopped" }>,
): boolean {
  const { rewound } = view.saved;
  if (!end) return false;
  if (rewound > 0) return end.isShort && rewound !== epoch;
  if (end.isShort || isUngrantedTimeline(state, view, end.timeline)) return true;
  return lacksOwnWal(state, view, positionOf(state, view.saved.epoch, end.lsn), epoch);
}

/** Whether this is a former primary that has lost WAL which it wrote (R38). */
function lacksOwnWal(state: ClusterState, { id, saved }: LocalView, position: Position, epoch: Epoch): boolean {
  const own = { id, incarnation: saved.incarnation ?? 0 };
  return saved.epoch === position.epoch && hasLostOwnWal(state, own, position, epoch);
}

function planStandby(state: ClusterState, active: ActiveEpoch, view: LocalView, server: StandbyServer): AgentStep {
  const { phase: { epoch }, grant } = active;
  const { saved, rendered } = view;
  const entering = planCopyRegistration(state, active, view);
  if (entering) return entering;
  // A standby that streams in this epoch has the primary's history, so it can be the upstream too.
  const upstream = view.cascade ?? grant.winner.id;
  const follows = saved.upstream?.id === upstream && saved.upstream.epoch === epoch;
  if (follows && !isUngrantedTimeline(state, view, server.timeline)) {
    // The agent may have crashed after saving the upstream and before configuring PostgreSQL. The step is idempotent.
    if (rendered.upstream?.epoch !== epoch) {
      return { kind: "follow", epoch, upstream };
    }
    return server.streaming ? planStreaming(state, view, server) : planReconnecting(state, active, view, server);
  }
  // Disconnect first: the position must stop growing before a decision rests on it.
  if (saved.upstream !== null || server.receiver) return { kind: "cut_upstream" };
  if (saved.forkLsn !== undefined) {
    return server.replayDone
      ? planRejoin(state, active, view, { sinceLsn: saved.forkLsn, mayBeAcknowledged: true })
      : { kind: "unblock_replay" };
  }
  if (isUngrantedTimeline(state, view, server.timeline)) return planClone(state, active, view);
  // A diverged tail that is not replayed yet would go unnoticed, and count as WAL of the new epoch (T12).
  const position = knownPosition(state, view);
  if (position === null) return idle("reading_wal");
  const relation = relationTo(state, position, epoch);
  if (relation.kind === "prefix") {
    return lacksOwnWal(state, view, position, epoch)
      ? planClone(state, active, view)
      : { kind: "follow", epoch, upstream };
  }
  if (relation.kind === "unknown") return planClone(state, active, view);
  // pg_rewind takes the replayed position for the end of WAL.
  if (!server.replayDone) return { kind: "unblock_replay" };
  return planRejoin(state, active, view, {
    sinceLsn: relation.sinceLsn,
    mayBeAcknowledged: mayBeAcknowledged(state, position, epoch),
  });
}

function planStreaming(state: ClusterState, view: LocalView, { unanswered }: StandbyServer): AgentStep {
  const { rendered } = view;
  if (view.isHotStandbyDue && state.phase.kind === "open") {
    return { kind: "stop", mode: "fast", why: "It starts again with hot standby, so that clients can read" };
  }
  if (unanswered) return idle({ kind: "error", text: unanswered });
  if (rendered.rule !== 0) return { kind: "set_rule", rule: null };
  // Open only after streaming starts: clients must not read commits that only an old primary has (T21).
  if (rendered.hba !== "open") return { kind: "open" };
  return planLogins(state, view) ?? planSlots(state, view) ?? planIdleSlots(state, view) ?? HEALTHY_IDLE;
}

/** PostgreSQL asks for a stream only when it has replayed all local WAL (R40). */
function planReconnecting(state: ClusterState, active: ActiveEpoch, view: LocalView, server: StandbyServer): AgentStep {
  const { endLsn, isEndKnown, replayLsn, replayDone, timeline } = server;
  if (server.isReplayBlocked && view.areCommitsWaiting) return { kind: "unblock_replay" };
  if (isEndKnown && isBeyondBranch(state, view.saved.epoch, timeline, endLsn)) return planClone(state, active, view);
  const gap = isEndKnown && planGap(state, active, view, { endLsn, replayLsn, isReplaying: !replayDone });
  if (gap) return gap;
  if (!server.unanswered) {
    if (view.rendered.rule !== 0) return { kind: "set_rule", rule: null };
    const access = planLogins(state, view) ?? planSlots(state, view);
    if (access) return access;
  }
  if (server.isReplayBlocked) {
    return idle("replay_blocked");
  }
  if (lacksRoomForWal(view)) return idle("disk_full");
  return idle(
    replayDone
      ? { kind: "unreached", member: view.saved.upstream?.id ?? 0 }
      : { kind: "replay_backlog", bytes: endLsn - replayLsn },
  );
}

/**
 * A former primary's slots have the last feedback of its standbys, and would hold back vacuum forever. They are
 * dropped, and the next step creates them again. The slot of a member that cascades from this one stays.
 */
function planIdleSlots({ members }: ClusterState, { id, slots, idleSlots = [] }: LocalView): AgentStep | null {
  const useless = [...members.values()].filter(({ tags }) => tags.cascadeFrom !== id).map((member) =>
    slotName(member.id)
  ).filter((name) => idleSlots.includes(name));
  const wanted = slots.filter((name) => !useless.includes(name));
  return wanted.length < slots.length ? { kind: "set_slots", wanted } : null;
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
  if (!member) return idle("unregistered");
  const replaces = member.incarnation;
  return { kind: "propose", command: { type: "enter", id, incarnation, replaces, epoch } };
}

function planRejoin(state: ClusterState, active: ActiveEpoch, view: LocalView, lost: DivergedWal): AgentStep {
  const { phase: { epoch }, grant } = active;
  if (!grant.promoted) return idle("awaits_promotion");
  if (!view.canRewind || view.rewindFailed === epoch) return planClone(state, active, view, lost);
  const source = grant.winner.id;
  if (view.isShutOut) return idle({ kind: "shut_out", member: source });
  return view.source === "checkpointed"
    ? { kind: "rewind", epoch, source, lost }
    : { kind: "await_checkpoint", source };
}

function planClone(
  state: ClusterState,
  { phase: { kind, epoch }, grant }: ActiveEpoch,
  view: LocalView,
  lost: DivergedWal | null = null,
): AgentStep {
  if (isHeldByRule(state, view)) return { kind: "await_leave" };
  if (!grant.promoted) return idle("awaits_promotion");
  const source = grant.winner.id;
  // A dead primary cannot be cloned, and as long as this copy is intact it can still be sealed.
  if (view.source === "unheard") return idle({ kind: "source_unheard", member: source });
  const { data } = view;
  if (data.kind === "unusable" && data.barsClone) return idle({ kind: "error", text: data.why });
  if (view.isShutOut) return idle({ kind: "shut_out", member: source });
  // A clone that began before the task would not count for it, and be followed by another.
  if (isReinitDue(state, view) && dueTask(state, view)) return underWay("clone");
  const discards = view.mayDiscard && kind === "open" && isHeldByEpoch(state, view, epoch);
  return { kind: "clone", epoch, source, lost, ...discards && { discards } };
}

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
  if (isLeftOut && view.ruleMs >= view.deadlines.retireMs) return false;
  return rules.some(({ epoch, standbys }) => epoch === phase.epoch && hasCopy(standbys, held));
}
