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
  core.removedAt = 0;
  core.gone.delete(message.from);
  core.stickyUntilMs = core.nowMs + core.options.electionTimeoutMs;
  resetElectionDeadline(core);
}

/** Handles an AppendEntries request from the leader (paper §5.3, figure 2). */
export function onAppend(core: Core, request: AppendRequest): void {
  if (core.receiving?.stage === "installing") return;
  const { log } = core;
  const { prevIndex, prevTerm } = request;
  if (prevIndex < log.baseIndex) {
    // A late or repeated request. Compacted entries are committed, so they match every leader's log.
    acknowledgeAppend(core, request, core.commit);
    return;
  }
  if (termAt(log, prevIndex) !== prevTerm) {
    const hintIndex = conflictByTerm(log, prevIndex, prevTerm);
    const hintTerm = termAt(log, hintIndex) ?? 0;
    sendReply(core, request, core.term, { kind: "append_response", ok: false, index: prevIndex, hintIndex, hintTerm });
    return;
  }
  const matched = appendNewEntries(core, request);
  // Beyond the entries of this message the log may differ from the leader's.
  advanceCommit(core, Math.max(core.commit, Math.min(request.commit, matched)));
  acknowledgeAppend(core, request, matched);
}

/** Appends the new entries. Messages can arrive late or twice, so only a conflict truncates the log. */
function appendNewEntries(core: Core, request: AppendRequest): Index {
  const { log } = core;
  const { entries, prevIndex } = request;
  let known = 0;
  while (known < entries.length) {
    const entry = present(entries[known], "an entry");
    const term = termAt(log, entry.index);
    if (term === null) break;
    if (term !== entry.term) {
      truncateFrom(core, entry.index);
      break;
    }
    known++;
  }
  for (let i = known; i < entries.length; i++) appendReceived(core, present(entries[i], "an entry"));
  return prevIndex + entries.length;
}

function acknowledgeAppend(core: Core, request: AppendRequest, index: Index): void {
  sendReplyWhenDurable(core, request, { kind: "append_response", ok: true, index, hintIndex: 0, hintTerm: 0 });
}

/** Advances the commit index (the leader knows that this node has those entries) and acknowledges the heartbeat. */
export function onHeartbeat(core: Core, heartbeat: Heartbeat): void {
  if (core.receiving?.stage !== "installing") {
    advanceCommit(core, Math.max(core.commit, Math.min(heartbeat.commit, lastIndex(core.log))));
  }
  const { round } = heartbeat;
  if (round === 0) return;
  sendReply(core, heartbeat, core.term, { kind: "heartbeat_response", round });
}
