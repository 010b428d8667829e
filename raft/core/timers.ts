/**
 * The core's timeouts: a follower's election timeout, and a leader's heartbeats and liveness checks. They are deadlines
 * in the state, which `step` compares with the time that the driver passes in.
 *
 * @module
 */
import { nextRandom } from "../../base/mod.ts";
import { memberOf } from "./configuration.ts";
import { startElection } from "./election.ts";
import { broadcastHeartbeat } from "./heartbeat.ts";
import { hasCaughtUp } from "./membership.ts";
import { majorityValue } from "./quorum.ts";
import { perVoter } from "./reads.ts";
import { becomeFollower } from "./roles.ts";
import { configurationOf, type Core, isDiskStalled, type LeaderState } from "./state.ts";
import { expireTransfer, startTransfer, transferToBestSuccessor } from "./transfer.ts";
import { WITNESS_YIELD_INTERVAL_RATIO } from "./types.ts";

/** Handles expired timers. Runs before every input, so that a node that was paused does not act on stale state. */
export function onTime(core: Core): void {
  if (core.leader) {
    tickLeader(core, core.leader);
    return;
  }
  if (core.nowMs >= core.electionDeadlineMs) startElection(core);
}

/** Steps down if the leader cannot do its job, and only otherwise sends the heartbeats that assert its leadership. */
function tickLeader(core: Core, leader: LeaderState): void {
  if (core.nowMs < leader.dueMs) return;
  if (core.nowMs >= quorumLostAtMs(core, leader)) {
    // A leader without a quorum cannot commit. Its heartbeats would only keep the reachable followers from voting.
    becomeFollower(core, core.term, 0);
    return;
  }
  if (isDiskStalled(core)) {
    // Heartbeats do not touch the disk, so the followers would never notice the stall.
    transferToBestSuccessor(core, leader);
    becomeFollower(core, core.term, 0);
    return;
  }
  if (core.nowMs >= leader.heartbeatDueMs) {
    leader.heartbeatDueMs = core.nowMs + core.options.heartbeatIntervalMs;
    expireTransfer(core, leader);
    broadcastHeartbeat(core, leader);
    yieldAsWitness(core, leader);
  }
  // Responses can only postpone the loss of quorum, so this deadline is never too late.
  leader.dueMs = Math.min(leader.heartbeatDueMs, quorumLostAtMs(core, leader));
}

/** When the leader loses its quorum if no further response arrives (dissertation §6.2). */
function quorumLostAtMs(core: Core, leader: LeaderState): number {
  // The latest time since which a quorum has responded. The leader counts as in contact with itself.
  const heardAtMs = majorityValue(perVoter(core, leader, core.nowMs, (progress) => progress.lastContactMs));
  return heardAtMs + core.options.electionTimeoutMs;
}

/**
 * A witness is a voting member that should lead only if no regular voter can. So it transfers leadership once a voter
 * has caught up. Proposals are refused during a transfer, so a failed attempt is retried rarely, and with a random
 * target.
 */
function yieldAsWitness(core: Core, leader: LeaderState): void {
  if (leader.transfer || core.nowMs < leader.yieldDueMs) return;
  const configuration = configurationOf(core);
  if (memberOf(configuration, core.id)?.role !== "witness") return;
  const successors = configuration.members.filter((member) => {
    const progress = leader.progress.get(member.id);
    return member.role === "voter" && hasCaughtUp(core, progress);
  });
  const successor = successors[Math.floor(nextRandom(core.random) * successors.length)];
  // If no voter has caught up yet, the next heartbeat checks again.
  if (!successor) return;
  leader.yieldDueMs = core.nowMs + core.options.electionTimeoutMs * WITNESS_YIELD_INTERVAL_RATIO;
  startTransfer(core, successor.id);
}

/** When the core needs its next tick. */
export function nextDeadlineMs(core: Core): number {
  const { leader } = core;
  if (!leader) return core.electionDeadlineMs;
  let deadlineMs = Math.min(leader.dueMs, leader.commitNotifyDueMs);
  for (const { batchDueMs } of leader.progress.values()) deadlineMs = Math.min(deadlineMs, batchDueMs);
  return deadlineMs;
}
