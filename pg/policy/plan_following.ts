import {
  type ClusterState,
  type Copy,
  copyOf,
  type Epoch,
  hasCopy,
  isBeyondBranch,
  type Lsn,
  type MemberId,
  newestRule,
  positionOf,
  type Relation,
  relationTo,
} from "../cluster/mod.ts";
import {
  CONTENT,
  disown,
  endUseless,
  hasData,
  idle,
  isEntered,
  isForeign,
  type Reigning,
  slotsFor,
} from "./local_copy.ts";
import { loginsFor } from "./logins.ts";
import { endOf, isEndKnown } from "./plan_sealing.ts";
import type { Step } from "./steps.ts";
import type { LocalView, StandbyServer } from "./view.ts";

/** Follows, rewinds or clones, decided by epochs (R29). */
export function planFollowing(
  state: ClusterState,
  reigning: Reigning,
  view: LocalView,
): Step {
  if (!hasData(state, view)) return planClone(state, reigning, view);
  const { phase } = reigning;
  // Before the epoch opens, this standby may be the only one that can confirm the barrier (R21).
  const mayClone = phase.kind === "open" && view.server.kind !== "primary";
  if (view.mustClone && mayClone) {
    return planClone(state, reigning, view);
  }
  const { server } = view;
  switch (server.kind) {
    case "starting":
      return planStarting(state, reigning, view);
    case "hung":
      return mayOnlyBeSlow(reigning, server)
        ? idle("Waiting for PostgreSQL to answer")
        : endUseless(server);
    case "leftovers":
      return endUseless(server);
    case "primary": {
      // A server promoted without a grant is stopped at once, even during a pause (R33).
      const why = `Node ${reigning.grant.winner.id} reigns`;
      return disown(state, view, server.timeline) ??
        { kind: "stop", mode: "immediate", why };
    }
    case "stopped":
      return isDamaged(view) ? planClone(state, reigning, view) : {
        kind: "start",
      };
    case "standby":
      return planStandby(state, reigning, view, server);
  }
}

/** How long a standby may fail to respond to its agent while a primary is open. */
export const HUNG_PATIENCE_MS = 10_000;

/**
 * Whether a standby may be slow rather than hung, as under heavy load. Crash recovery would cost more than waiting,
 * and on both standbys at once it would block the primary's writes. Before the epoch opens there is no time to wait.
 */
function mayOnlyBeSlow(
  { phase }: Reigning,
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
  reigning: Reigning,
  view: LocalView,
): Step {
  const { saved, rendered } = view;
  const { phase: { epoch }, grant: { winner } } = reigning;
  if (saved.rewound === 0) return idle("PostgreSQL starts");
  if (saved.rewound !== epoch) return planClone(state, reigning, view);
  return saved.upstream === null || rendered.upstream === null
    ? { kind: "recover_from", epoch, upstream: winner.id }
    : idle("Recovering what was rewound");
}

/** Whether PostgreSQL failed to start so often that the data is considered damaged. */
function isDamaged({ failedStarts }: LocalView): boolean {
  return failedStarts >= MAX_START_FAILURES;
}

/** After this many failed starts the data is considered damaged. */
export const MAX_START_FAILURES = 5;

function planStandby(
  state: ClusterState,
  reigning: Reigning,
  view: LocalView,
  server: StandbyServer,
): Step {
  const { phase: { epoch }, grant } = reigning;
  const { saved, rendered } = view;
  const entering = planEntering(state, reigning, view);
  if (entering) return entering;
  // A standby that streams in this epoch has the primary's history, so it can be the upstream too.
  const upstream = view.cascade ?? grant.winner.id;
  const follows = saved.upstream?.id === upstream &&
    saved.upstream.epoch === epoch;
  if (follows && !isForeign(state, view, server.timeline)) {
    // The agent may have crashed after saving the upstream and before configuring PostgreSQL. The step is idempotent.
    if (rendered.upstream?.epoch !== epoch) {
      return { kind: "follow", epoch, upstream };
    }
    if (isBroken(state, view, server)) return planClone(state, reigning, view);
    if (rendered.rule !== 0) return { kind: "set_rule", rule: null };
    // Open only after streaming starts: clients must not read commits that only an old primary has (T21).
    if (server.streaming && rendered.hba !== "open") return { kind: "open" };
    return loginsFor(state, view) ?? slotsFor(state, view) ??
      idle(server.streaming ? CONTENT.standby : "Waiting for the primary");
  }
  // Disconnect first: the position must stop growing before a decision rests on it.
  if (saved.upstream !== null || server.receiver) {
    return { kind: "cut_upstream" };
  }
  if (isForeign(state, view, server.timeline)) {
    return planClone(state, reigning, view);
  }
  // After a restart the end of WAL is unknown until replay finishes. A diverged tail would go unnoticed and count as
  // WAL of the new epoch (T12).
  if (!isEndKnown(state, view, server)) return { kind: "finish_replay" };
  const relation = relationOf(state, reigning, view, server);
  if (relation.kind === "prefix") {
    return { kind: "follow", epoch, upstream };
  }
  if (!server.replayDone) return idle("Replaying the local WAL");
  return relation.kind === "diverged"
    ? planRejoin(state, reigning, view, relation)
    : planClone(state, reigning, view);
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
function planEntering(
  state: ClusterState,
  { phase: { epoch } }: Reigning,
  view: LocalView,
): Step | null {
  const { id, saved: { incarnation } } = view;
  if (incarnation === null || isEntered(state, view)) return null;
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
  { phase: { epoch } }: Reigning,
  { saved }: LocalView,
  server: StandbyServer,
): Relation {
  const position = positionOf(state, saved.epoch, endOf(server));
  return relationTo(state, position, epoch);
}

function planRejoin(
  state: ClusterState,
  reigning: Reigning,
  view: LocalView,
  { sinceLsn, from }: Extract<Relation, { kind: "diverged" }>,
): Step {
  const { phase: { epoch }, grant } = reigning;
  if (!grant.promoted) return idle("Waiting for the primary to promote");
  if (!view.canRewind || view.rewindFailed === epoch) {
    return planClone(state, reigning, view, { sinceLsn, from });
  }
  const source = grant.winner.id;
  if (view.isShutOut) return idle(shutOutBy(source));
  return view.source === "checkpointed"
    ? { kind: "rewind", epoch, source, sinceLsn, from }
    : { kind: "await_checkpoint", source };
}

function planClone(
  state: ClusterState,
  { phase: { epoch }, grant }: Reigning,
  view: LocalView,
  lost: { readonly sinceLsn: Lsn; readonly from: Epoch } | null = null,
): Step {
  if (isHeldByRule(state, view)) {
    return { kind: "await_leave" };
  }
  if (!grant.promoted) return idle("Waiting for the primary to promote");
  // A dead primary cannot be cloned, and as long as this copy is intact it can still be sealed.
  if (view.source === "unheard") {
    return idle(`Waiting to hear node ${grant.winner.id}, to clone it`);
  }
  if (view.isShutOut) return idle(shutOutBy(grant.winner.id));
  return { kind: "clone", epoch, source: grant.winner.id, lost };
}

function shutOutBy(primary: MemberId): string {
  return `Waiting until node ${primary} knows this member's own role`;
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
