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

/**
 * Starts a leadership transfer (dissertation §3.10) to `target`, or with 0 to the best successor. The leader refuses
 * proposals from now on, and sends TimeoutNow once the target has the whole log. Returns "started", or why not.
 */
export function startTransfer(core: Core, target: NodeId): TransferOutcome {
  const { leader } = core;
  if (!leader) return "not_leader";
  const chosen = target === 0 ? bestSuccessor(core, leader) : target;
  const progress = leader.progress.get(chosen);
  const member = memberOf(configurationOf(core), chosen);
  // The leader has no progress record, so this also rejects a transfer to itself. A learner cannot be elected.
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

/**
 * Sends TimeoutNow to the best successor of a leader that must step down now, without waiting for it to catch up. If it
 * loses, or there is no successor, the normal election timeout applies.
 */
export function transferToBestSuccessor(core: Core, leader: LeaderState): void {
  const successor = bestSuccessor(core, leader);
  if (successor !== 0) send(core, successor, { kind: "timeout_now" });
}

/**
 * Returns the active voting member with the longest log, or 0 if there is none. A regular voter wins a tie against a
 * witness, which is a member that would only pass leadership on again.
 */
function bestSuccessor(core: Core, leader: LeaderState): NodeId {
  let best: Progress | null = null;
  let isBestWitness = false;
  for (const member of configurationOf(core).members) {
    if (member.role === "learner") continue;
    const progress = leader.progress.get(member.id);
    if (!progress || !isRecentlyActive(core, progress)) continue;
    if (best !== null) {
      if (progress.match < best.match) continue;
      const winsTie: boolean = isBestWitness && member.role === "voter";
      if (progress.match === best.match && !winsTie) continue;
    }
    best = progress;
    isBestWitness = member.role === "witness";
  }
  return best === null ? 0 : best.id;
}

/** Whether a member answered within an election timeout and its process is not down. */
export function isRecentlyActive(core: Core, progress: Progress): boolean {
  return !progress.gone && core.nowMs - progress.lastContactMs < core.options.electionTimeoutMs;
}
