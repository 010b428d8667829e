/**
 * Leadership transfer (dissertation §3.10). The leader brings the target up to date, and tells it to start an election
 * at once. The target still has to win that election, so a failed transfer is safe.
 *
 * @module
 */
import { memberOf } from "./configuration.ts";
import type { TransferOutcome } from "./effects.ts";
import { lastIndex } from "./log.ts";
import { send } from "./outbox.ts";
import type { Progress } from "./progress.ts";
import { configurationOf, type Core, type LeaderState } from "./state.ts";
import type { NodeId } from "./types.ts";

/** Less than one entry, so that it only breaks ties between equally long logs. */
const VOTER_BONUS = 0.5;

/**
 * Starts a leadership transfer (dissertation §3.10) to `target`, or with 0 to the best successor. The leader refuses
 * proposals from now on, and sends TimeoutNow once the target has the whole log. Returns whether the transfer began.
 */
export function startTransfer(core: Core, target: NodeId): TransferOutcome {
  const { leader } = core;
  if (!leader) return "not_leader";
  const chosen = target === 0 ? bestSuccessor(core, leader) : target;
  const progress = leader.progress.get(chosen);
  const member = memberOf(configurationOf(core), chosen);
  if (!progress || !member || member.role === "learner") return "no_target";

  // Keep the deadline: otherwise repeated requests for a failing transfer would block proposals forever.
  if (leader.transfer?.target === chosen) return "started";
  leader.transfer = { target: chosen, deadlineMs: core.nowMs + core.options.electionTimeoutMs, sent: false };
  continueTransfer(core, leader, progress);
  return "started";
}

/** Sends TimeoutNow once the target has the whole log. Any earlier, the voters might reject it as out of date. */
export function continueTransfer(core: Core, leader: LeaderState, progress: Progress): void {
  const { transfer } = leader;
  if (!transfer || transfer.target !== progress.id || transfer.sent) return;
  if (progress.match < lastIndex(core.log)) return;
  transfer.sent = true;
  send(core, progress.id, { kind: "timeout_now" });
}

/** Aborts a transfer that timed out; this node stays the leader. */
export function expireTransfer(core: Core, leader: LeaderState): void {
  const { transfer } = leader;
  if (!transfer || core.nowMs < transfer.deadlineMs) return;
  leader.transfer = null;
  core.outbox.transfers.push("failed");
}

/** Sends TimeoutNow to the best successor before this leader steps down. */
export function transferToBestSuccessor(core: Core, leader: LeaderState): void {
  const successor = bestSuccessor(core, leader);
  if (successor !== 0) send(core, successor, { kind: "timeout_now" });
}

/** The active voting member with the longest log, or 0. A voter wins a tie against a witness. */
function bestSuccessor(core: Core, leader: LeaderState): NodeId {
  let best = 0;
  let bestRank = -Infinity;
  for (const member of configurationOf(core).members) {
    const progress = leader.progress.get(member.id);
    if (!progress || member.role === "learner" || !isRecentlyActive(core, progress)) continue;
    const rank = progress.match + (member.role === "voter" ? VOTER_BONUS : 0);
    if (rank > bestRank) {
      best = member.id;
      bestRank = rank;
    }
  }
  return best;
}

/** Whether a member answered within an election timeout and its process is not down. */
export function isRecentlyActive(core: Core, progress: Progress): boolean {
  return !progress.gone && core.nowMs - progress.lastContactMs < core.options.electionTimeoutMs;
}
