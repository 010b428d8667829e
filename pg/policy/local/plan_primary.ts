/**
 * Plans the steps of the node that holds the current grant.
 *
 * A grant is good for one promotion. If the primary stops afterwards, it only reports that and waits for the next
 * attempt: crash recovery would expose commits that no standby has confirmed (R24).
 *
 * @module
 */
import { type ClusterState, continuesTimeline, isRuleChanging, newestRule, type SyncRule } from "../../cluster/mod.ts";
import {
  type ActiveEpoch,
  isShutDown,
  isUngrantedTimeline,
  knownEnd,
  knownPosition,
  markDataUngranted,
} from "./local_data.ts";
import { planExclusion, planLogins, planSlots } from "./plan_access.ts";
import type { PrimaryServer, StandbyServer } from "./server_view.ts";
import { type AgentStep, HEALTHY_IDLE, idle, stopBrokenServer } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** The step with which an isolated primary rejects clients. The agent logs its reason (R28). */
export const FENCE: AgentStep = {
  kind: "close",
  why: "self-fencing, because no standby confirms commits and there is no Raft leader",
};

/** Plans the winner's steps: promote, pass the barrier, open, and apply sync rule changes (R18 to R20). */
export function planPrimary(state: ClusterState, active: ActiveEpoch, view: LocalView): AgentStep {
  const { server } = view;
  switch (server.kind) {
    case "starting":
      return idle("starting");
    case "hung":
    case "leftovers":
      // Once this node was primary, only an attempt ends its epoch. It then seals like all other nodes.
      return active.grant.promoted ? idle("primary_failed") : stopBrokenServer(server);
    case "stopped":
      // A former primary restarts during the next attempt (R24). So does one whose disk is an old snapshot.
      return active.grant.promoted ? idle("primary_stopped") : planStart(state, active, view);
    case "standby":
      return active.grant.promoted || isPastTakeover(state, active, view, server)
        ? idle("primary_failed")
        : planTakeover(state, active, view, server);
    case "primary":
      return planPromoted(state, active, view, server);
  }
}

/**
 * Starts the winner as a standby, unless it resumes its own timeline after a clean shutdown. In that case it starts as
 * a primary, because recovery would empty its unlogged tables (R42).
 */
function planStart(state: ClusterState, { grant }: ActiveEpoch, view: LocalView): AgentStep {
  const rule = newestRule(state);
  if (!rule || !continuesTimeline(state, grant) || !isShutDown(view)) {
    return { kind: "start" };
  }

  const end = knownEnd(view);
  if (end === null && view.starts.failedStarts === 0) return idle("reading_wal");
  // Writing from any other position would give one timeline two histories.
  return end?.lsn === grant.startLsn ? { kind: "start_primary", rule } : { kind: "start" };
}

/**
 * Whether the winner can no longer take over. Either it promoted and stopped before it could announce that (a second
 * promotion would create another timeline), or the data directory no longer matches the grant: an ungranted or late
 * promotion has added WAL since the seal, or the disk has lost some.
 */
export function isPastTakeover(
  state: ClusterState,
  { grant }: ActiveEpoch,
  view: LocalView,
  server: StandbyServer,
): boolean {
  const { saved } = view;
  const { timeline } = server;
  if (timeline >= grant.timeline || isUngrantedTimeline(state, view, timeline)) return true;

  const position = knownPosition(state, view);
  // The WAL is still being read. `planTakeover` does not promote until its end is known.
  if (position === null) return false;
  const hasLostWal = position.lsn < grant.startLsn;
  const isOnOtherHistory = saved.epoch !== grant.epoch && position.epoch !== grant.parent;
  return hasLostWal || isOnOtherHistory;
}

/** Prepares the winner's standby and promotes it. The order keeps clients out until the sync rule is enforced (R19). */
function planTakeover(state: ClusterState, { grant }: ActiveEpoch, view: LocalView, server: StandbyServer): AgentStep {
  const { saved, rendered } = view;
  const rule = newestRule(state);
  if (!rule) return idle("no_rule");
  if (saved.upstream !== null || server.receiver) return { kind: "cut_upstream" };

  const slots = planSlots(state, view);
  // Slots need SQL, which must not block the promotion (R37). They are also made after it.
  if (slots && view.errors.failedSteps === 0 && !server.unanswered) return slots;

  // The list of standbys is not replicated, so it must be set here before the first commit (T22).
  if (rendered.rule !== rule.number) return { kind: "set_rule", rule };
  // A session left over from the standby could write right after the promotion (R22).
  if (rendered.hba !== "closed" || server.sessions > 0) {
    return { kind: "close" };
  }

  // The grant rests on all flushed WAL, so all of it must be replayed (R13).
  if (!server.isEndKnown) return idle("reading_wal");
  if (!server.replayDone) return { kind: "unblock_replay" };
  // After a crash, the saved epoch tells this promotion from one without a grant (R14).
  if (saved.epoch !== grant.epoch) return { kind: "own", epoch: grant.epoch };
  return planBackoff(view) ?? { kind: "promote", timeline: grant.timeline };
}

/** A winner that fails again and again waits longer before each try. */
function planBackoff({ takeover }: LocalView): AgentStep | null {
  const { openFailure } = takeover;
  return !openFailure || openFailure.isRetryDue ? null : idle({ kind: "error", text: openFailure.message });
}

/**
 * The next step of a winner whose PostgreSQL runs as a primary. It is the first of these that is not done, so the same
 * order serves a takeover, a change of the sync rule, and an agent that has restarted:
 *
 * 1. Stop a server that this epoch's grant has not promoted (R33).
 * 2. Announce the promotion, and create the standbys' roles and slots.
 * 3. Stay closed while fenced (R28), and close if clients keep out a standby that their commits wait for (R21).
 * 4. Apply the newest sync rule, and prove it with a barrier (R18, R20).
 * 5. Announce the opening. Clients are admitted only after that has been committed.
 * 6. Make the checkpoint of a switchover, and exclude the members that leave.
 */
function planPromoted(state: ClusterState, active: ActiveEpoch, view: LocalView, server: PrimaryServer): AgentStep {
  const { phase, grant } = active;
  const { epoch } = phase;
  const rule = newestRule(state);
  const isUngranted = isUngrantedTimeline(state, view, server.timeline);
  if (view.saved.epoch !== epoch || !rule || isUngranted) {
    const why = "PostgreSQL was promoted without authorization from the cluster";
    return markDataUngranted(state, view, server.timeline) ?? { kind: "stop", mode: "immediate", why };
  }
  if (!grant.promoted) return { kind: "announce_promotion", epoch, timeline: grant.timeline };

  // Create roles and slots before the barrier: a standby that needs them may be the only one that can confirm it. A
  // failure here must not block the takeover, so after each failed step the plan alternates between this step and
  // the ones below.
  const access = planLogins(state, view) ?? planSlots(state, view);
  const isTurnOfAccess = view.errors.failedSteps % 2 === 0;
  if (access && isTurnOfAccess && !server.unanswered) return access;

  const fence = planFence(state, view, server) ?? planUnblockRejoin(state, view);
  if (fence) return fence;
  const barrier = planBarrier(state, active, rule, view);
  if (barrier) return planRepairAccess(view) ?? planBackoff(view) ?? barrier;
  if (phase.kind === "granted") return { kind: "announce_opening", epoch, rule: rule.number };
  if (view.rendered.hba !== "open") return { kind: "open" };

  const checkpoint = planSwitchoverCheckpoint(active, view);
  if (checkpoint) return checkpoint;
  if (server.unanswered) return idle({ kind: "error", text: server.unanswered });
  return planSlots(state, view) ?? planExclusion(state, view) ?? HEALTHY_IDLE;
}

/** Starts one checkpoint for a pending switchover, so that the shutdown has little left to write (R32). */
function planSwitchoverCheckpoint({ phase }: ActiveEpoch, { checkpoints }: LocalView): AgentStep | null {
  if (phase.kind !== "open" || phase.switchover === null) return null;
  const { number } = phase.switchover;
  const hasStarted = checkpoints.preparedSwitchover === number || checkpoints.preparingSwitchover === number;
  return hasStarted ? null : { kind: "checkpoint", switchover: number };
}

/** Lets an operator log in to a winner that cannot open, and that the leader has not replaced (R49). */
function planRepairAccess({ takeover, elapsed, deadlines, settings }: LocalView): AgentStep | null {
  const needsRepair = takeover.openFailure !== null && elapsed.lostMs >= deadlines.repairMs;
  return needsRepair && !settings.admitsRepair ? { kind: "admit_repair" } : null;
}

/** An isolated primary closes itself to clients when that costs no writes (R28). */
function planFence(state: ClusterState, view: LocalView, server: PrimaryServer): AgentStep | null {
  if (!isFenced(state, view)) return null;
  return view.rendered.hba !== "closed" || server.sessions > 0 ? FENCE : idle("fenced");
}

/**
 * Breaks a deadlock between waiting commits and the standby that they wait for (R21). The commits keep their connection
 * slots and their locks (T3), and the standby cannot rejoin without a session. Closing terminates them, and keeps new
 * ones out until a barrier has passed.
 */
function planUnblockRejoin({ paused }: ClusterState, view: LocalView): AgentStep | null {
  const { peers, health, rendered, elapsed, deadlines } = view;
  const areCommitsStalled = elapsed.unacknowledgedMs >= deadlines.failoverMs;
  // A pause freezes the sync rule, so a clone could not confirm the barrier (R33).
  if (!peers.isRejoinBlocked || !areCommitsStalled || paused) return null;

  // Logins are checked only on a server that is known to be open. A restarted agent, or a failed close, leaves a doubt.
  const mayBlockLogins = rendered.hba === "open" ? health.areLoginsBlocked : rendered.hba !== "closed";
  if (!mayBlockLogins) return null;
  return { kind: "close", why: "commits wait for a standby that cannot log in to rejoin while clients are connected" };
}

/**
 * Applies the newest sync rule, passes a barrier under it, and retires the older rules. Returns null when all that is
 * done. A barrier is due before the first opening, after a change of the rule, and before reopening (R18, R20).
 */
function planBarrier(state: ClusterState, { phase }: ActiveEpoch, rule: SyncRule, view: LocalView): AgentStep | null {
  const { epoch } = phase;
  // After `synchronous_standby_names` was empty, commits ignore a new list until the checkpointer publishes it. So the
  // barrier must first see a commit wait for a placeholder, and only then set the real names (T8).
  const seeWaiting = view.settings.standbyList === "unverified" && rule.required > 0;
  if (view.rendered.rule !== rule.number && !seeWaiting) {
    return { kind: "set_rule", rule };
  }
  if (rule.standbys.length < rule.required) return idle({ kind: "awaits_standbys", required: rule.required });

  // Commits that were waiting when the primary fenced itself are in its WAL but on no standby. As after a start, it
  // opens only after standbys have flushed a newer commit (R24, R28).
  const { hba } = view.rendered;
  const wasClosed = hba === "closed" || hba === "closing";
  const isChanging = isRuleChanging(state);
  if (phase.kind === "open" && !isChanging && !wasClosed) return null;
  if (view.takeover.barrier !== rule.number) {
    return { kind: "barrier", rule, seeWaiting };
  }
  // The barrier has passed. In a takeover, the opening retires the older rules, so no separate step is needed.
  if (phase.kind !== "open" || !isChanging) return null;
  return { kind: "retire_rules", epoch, rule };
}

/**
 * Whether an isolated primary must reject clients, which limits stale reads (R28). With k = 0 it never does, because no
 * automatic failover can have replaced it (R30).
 */
export function isFenced(state: ClusterState, view: LocalView): boolean {
  const { deadlines } = view;
  const { sinceLeaderContactMs, unacknowledgedMs } = view.elapsed;
  const rule = newestRule(state);
  if (rule?.required === 0) return false;
  // Both must hold. While standbys confirm commits, a Raft outage alone is no reason to stop writes.
  return sinceLeaderContactMs >= deadlines.fenceMs && unacknowledgedMs >= deadlines.fenceMs;
}
