/**
 * The leader's heartbeats. They keep followers from starting an election, and carry the commit index. The responses
 * show that the leader still has a quorum, confirm reads, and restart replication after a lost message.
 *
 * @module
 */
import { maybePromote } from "./membership.ts";
import type { HeartbeatResponse } from "./messages.ts";
import { send } from "./outbox.ts";
import { confirmReads } from "./reads.ts";
import { probeIfStalled } from "./replication.ts";
import { retrySnapshot } from "./snapshots.ts";
import type { Core, LeaderState } from "./state.ts";

/** Sends every member a heartbeat, which prevents elections and confirms the current read round. */
export function broadcastHeartbeat(core: Core, leader: LeaderState): void {
  for (const progress of leader.progress.values()) {
    // The follower does no log matching on a heartbeat. Beyond `match`, it might commit a deposed leader's entries.
    const commit = Math.min(core.commit, progress.match);
    progress.sentCommit = Math.max(progress.sentCommit, commit);
    send(core, progress.id, { kind: "heartbeat", commit, round: leader.round });
    retrySnapshot(core, progress);
  }
}

/** Records that a member is alive and follows this leader, and resumes whatever was waiting for that. */
export function onHeartbeatResponse(core: Core, response: HeartbeatResponse): void {
  const { leader } = core;
  const progress = leader?.progress.get(response.from);
  if (!leader || !progress) return;
  progress.lastContactMs = core.nowMs;
  progress.gone = false;
  progress.ackedRound = Math.max(progress.ackedRound, response.round);

  probeIfStalled(core, progress);
  confirmReads(core, leader);
  maybePromote(core, leader, progress);
}
