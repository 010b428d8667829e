/**
 * The follower's side of log replication: it accepts the leader's entries and commit index (paper §5.3). The leader's
 * side is in `replication.ts`.
 *
 * @module
 */
import { invariant, present } from "../../base/mod.ts";
import { advanceCommit, appendReceived, truncateFrom } from "./entries.ts";
import { conflictByTerm, lastIndex, termAt } from "./log.ts";
import type { AppendRequest, Heartbeat, Message } from "./messages.ts";
import { sendReply, sendReplyWhenDurable } from "./outbox.ts";
import { becomeFollower } from "./roles.ts";
import { type Core, endFastElections, resetElectionDeadline } from "./state.ts";
import type { Index } from "./types.ts";

/** Follows the sender as the leader of this term, and restarts the election timeout. */
export function onLeaderContact(core: Core, message: Message): void {
  invariant(core.role !== "leader", `members ${core.id} and ${message.from} both lead term ${message.term}`);
  if (core.role !== "follower" || core.leaderId !== message.from) becomeFollower(core, message.term, message.from);
  core.leaderIncarnation = message.fromIncarnation;

  endFastElections(core);
  // A leader contacts only its members, so any earlier notice of this node's removal is out of date.
  core.removedAt = 0;
  core.gone.delete(message.from);
  // Reject candidates for one election timeout, so that they cannot depose a live leader (dissertation §4.2.3).
  core.stickyUntilMs = core.nowMs + core.options.electionTimeoutMs;
  resetElectionDeadline(core);
}

/** Handles an AppendEntries request from the leader (paper §5.3, figure 2). */
export function onAppend(core: Core, request: AppendRequest): void {
  // The snapshot may replace the whole log. Drop the request; the leader will send the entries again.
  if (core.receiving?.stage === "installing") return;
  const { log } = core;
  const { prevIndex, prevTerm } = request;

  if (prevIndex < log.baseIndex) {
    // A delayed or duplicated request, whose previous entry has been compacted and cannot be compared. Committed
    // entries match every leader's log, so tell the leader to continue after the commit index.
    acknowledgeAppend(core, request, core.commit);
    return;
  }

  if (termAt(log, prevIndex) !== prevTerm) {
    // The logs diverge at or before `prevIndex`. Stepping back one entry per round trip could take very long, so the
    // rejection carries a hint: the last index at which the logs can still match.
    //
    // Terms never decrease along a log, so the leader's entries up to `prevIndex` all have a term of at most
    // `prevTerm`. Any local entry with a higher term is therefore a mismatch, and can be skipped. For example, if the
    // leader's terms are [1 1 2 2 2] and ours are [1 1 3 3], a request after index 5 gets the hint 2. The leader then
    // skips entries of its own in the same way, using `hintTerm`.
    const hintIndex = conflictByTerm(log, prevIndex, prevTerm);
    const hintTerm = termAt(log, hintIndex) ?? 0;
    sendReply(core, request, core.term, { kind: "append_response", ok: false, index: prevIndex, hintIndex, hintTerm });
    return;
  }

  const matched = appendNewEntries(core, request);
  // Only the entries up to `matched` are known to equal the leader's. Later ones may be left over from a deposed
  // leader, and must not be committed, however high the leader's commit index is.
  advanceCommit(core, Math.max(core.commit, Math.min(request.commit, matched)));
  acknowledgeAppend(core, request, matched);
}

/**
 * Appends the entries that the log lacks, and returns the last index known to match the leader's log.
 *
 * Only a conflicting term truncates the log. A delayed request may end before entries that this node has since
 * acknowledged, and the leader may have committed those.
 */
function appendNewEntries(core: Core, request: AppendRequest): Index {
  const { log } = core;
  const { entries, prevIndex } = request;
  let duplicates = 0;
  while (duplicates < entries.length) {
    const entry = present(entries[duplicates], "an entry");
    const term = termAt(log, entry.index);
    if (term === null) break;
    if (term !== entry.term) {
      truncateFrom(core, entry.index);
      break;
    }
    duplicates++;
  }
  for (let i = duplicates; i < entries.length; i++) appendReceived(core, present(entries[i], "an entry"));
  return prevIndex + entries.length;
}

/** The leader counts an acknowledgement towards a commit, so it must wait until the entries would survive a crash. */
function acknowledgeAppend(core: Core, request: AppendRequest, index: Index): void {
  sendReplyWhenDurable(core, request, { kind: "append_response", ok: true, index, hintIndex: 0, hintTerm: 0 });
}

/**
 * Handles a heartbeat. It needs no log matching, because the leader caps the commit index at what this node has
 * acknowledged. The response does not wait for the disk, since it promises nothing about the log.
 */
export function onHeartbeat(core: Core, heartbeat: Heartbeat): void {
  // A snapshot being installed may replace the log. A later heartbeat will repeat the commit index.
  if (core.receiving?.stage !== "installing") {
    advanceCommit(core, Math.max(core.commit, Math.min(heartbeat.commit, lastIndex(core.log))));
  }
  const { round } = heartbeat;
  // The leader numbers the heartbeats that it wants acknowledged. Round 0 only announces a commit index.
  if (round === 0) return;
  sendReply(core, heartbeat, core.term, { kind: "heartbeat_response", round });
}
