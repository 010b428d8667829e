/**
 * Membership changes on the leader (dissertation §4.1).
 *
 * A change adds or removes at most one voter. Any quorum of the old configuration then overlaps any quorum of the new
 * one, so the two cannot decide independently, and joint consensus is not needed.
 *
 * @module
 */
import { isConfigurationCommitted, maybeCommit } from "./commit.ts";
import {
  changeConfiguration,
  type ChangeRefusal,
  type ConfigurationChange,
  encodeConfiguration,
  latestConfiguration,
  memberOf,
  votersOf,
} from "./configuration.ts";
import type { CoreInput } from "./effects.ts";
import { appendAsLeader } from "./entries.ts";
import { lastIndex } from "./log.ts";
import { createProgress, type Progress } from "./progress.ts";
import { majority } from "./quorum.ts";
import { configurationOf, type Core, type LeaderState } from "./state.ts";
import { isRecentlyActive } from "./transfer.ts";
import type { Configuration } from "./types.ts";

type ChangeInput = Extract<CoreInput, { kind: "change" }>;

/** Appends a membership change if it is safe, and reports the outcome. */
export function onMembershipChange(core: Core, input: ChangeInput): void {
  const { requestId, change } = input;
  const { leader, outbox } = core;
  if (!leader) {
    outbox.changes.push({ kind: "refused", requestId, reason: "not_leader" });
    return;
  }
  const next = decideChange(core, leader, input);
  if (typeof next === "string") {
    outbox.changes.push({ kind: "refused", requestId, reason: next });
    return;
  }

  const index = appendChange(core, leader, change, next);
  const { term } = core;
  outbox.changes.push({ kind: "appended", requestId, index, term });
}

/** Returns the new configuration, or the reason to refuse the change. */
function decideChange(core: Core, leader: LeaderState, input: ChangeInput): Configuration | ChangeRefusal {
  const { change, expectedIndex, force } = input;
  const blocker = changeBlocker(core, leader);
  if (blocker) return blocker;
  const latest = latestConfiguration(core.configurations);
  if (expectedIndex !== null && expectedIndex !== latest.index) return "stale";
  if (change.kind === "demote" && change.id === core.id) return "is_leader";

  const next = changeConfiguration(latest.configuration, change);
  if (typeof next === "string") return next;
  const isLagging = change.kind === "promote" && !hasCaughtUp(core, leader.progress.get(change.id));
  if (isLagging) return "not_caught_up";
  // The new configuration applies at once. Without a live quorum, it could neither commit nor be changed back.
  if (!force && !hasActiveQuorum(core, leader, next)) return "would_lose_quorum";
  return next;
}

/**
 * Why no change may start now, or null. Only one change runs at a time, and none before the leader has committed an
 * entry of its term. Otherwise two leaders could commit different changes with disjoint quorums.
 */
function changeBlocker(core: Core, leader: LeaderState): ChangeRefusal | null {
  if (leader.transfer) return "transferring";
  if (core.commit < leader.termStartIndex) return "not_ready";
  return isConfigurationCommitted(core) ? null : "change_pending";
}

function hasActiveQuorum(core: Core, leader: LeaderState, next: Configuration): boolean {
  const voters = votersOf(next);
  const active = voters.filter((voter) => {
    if (voter === core.id) return true;
    const progress = leader.progress.get(voter);
    return progress !== undefined && isRecentlyActive(core, progress);
  });
  return active.length >= majority(voters.length);
}

/** Whether a member is active and lags by at most `promotionLagEntries`. */
export function hasCaughtUp(core: Core, progress: Progress | undefined): boolean {
  if (progress === undefined || !isRecentlyActive(core, progress)) return false;
  // While the log is short, even a member that has received nothing is within the allowed lag.
  const hasAcknowledged = progress.match > 0;
  const lag = lastIndex(core.log) - progress.match;
  return hasAcknowledged && lag <= core.options.promotionLagEntries;
}

/** Promotes a learner that has `promoteTo` set and has caught up. */
export function maybePromote(core: Core, leader: LeaderState, progress: Progress): void {
  const configuration = configurationOf(core);
  const member = memberOf(configuration, progress.id);
  if (member?.role !== "learner" || member.promoteTo === null) return;
  if (changeBlocker(core, leader) || !hasCaughtUp(core, progress)) return;

  const change: ConfigurationChange = { kind: "promote", id: member.id, role: member.promoteTo };
  const next = changeConfiguration(configuration, change);
  if (typeof next !== "string") appendChange(core, leader, change, next);
}

/** Appends `next`, the result of `change`, and returns its index. The caller has checked that it is safe. */
function appendChange(core: Core, leader: LeaderState, change: ConfigurationChange, next: Configuration): number {
  const data = encodeConfiguration(next);
  const { index } = appendAsLeader(core, leader, "configuration", data);
  if (change.kind === "add") {
    // Start at the end of the log: the member's first response says how far to go back.
    const progress = createProgress(change.id, index, core.nowMs);
    leader.progress.set(change.id, progress);
  }
  if (change.kind === "remove") leader.progress.delete(change.id);
  // With fewer voters, pending entries may have a quorum already.
  maybeCommit(core);
  return index;
}
