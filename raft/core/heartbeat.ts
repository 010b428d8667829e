import type { Effects, PersistBatch } from "./effects.ts";
import { entryAt, lastIndex } from "./log.ts";
import { maybePromote } from "./membership.ts";
import type { HeartbeatResponse } from "./messages.ts";
import { send } from "./outbox.ts";
import { beginReadRound, confirmReads } from "./reads.ts";
import { probeIfStalled, replicate } from "./replication.ts";
import { retrySnapshot } from "./snapshots.ts";
import { type Core, emptyOutbox, type LeaderState } from "./state.ts";
import type { HardState } from "./types.ts";

/** Sends every member a heartbeat, which prevents elections and confirms the current read round. */
export function broadcastHeartbeat(core: Core, leader: LeaderState): void {
  for (const progress of leader.progress.values()) {
    const commit = Math.min(core.commit, progress.match);
    progress.sentCommit = Math.max(progress.sentCommit, commit);
    send(core, progress.id, { kind: "heartbeat", commit, round: leader.round });
    retrySnapshot(core, progress);
  }
}

/** Handles a member's heartbeat response. */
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

/**
 * Returns the effects of all steps since the last call. These steps share appends, one disk write and one heartbeat
 * round.
 *
 * @param core The core, whose outbox is empty afterwards.
 * @returns The effects for the driver to execute. It confirms the batch with a `persisted` input.
 */
export function drain(core: Core): Effects {
  const { leader } = core;
  if (leader) {
    if (beginReadRound(core, leader)) {
      broadcastHeartbeat(core, leader);
      confirmReads(core, leader);
    }
    replicate(core, leader);
  }
  const persist = takePersistBatch(core);
  const { outbox } = core;
  const { messages, reads, refused, changes, transfers } = outbox;
  const { snapshots, probes } = outbox;
  Object.assign(outbox, emptyOutbox());
  return { messages, persist, reads, refused, changes, transfers, snapshots, probes };
}

/** Builds the next batch to persist, and attaches the messages that may be sent only after it is durable. */
function takePersistBatch(core: Core): PersistBatch | null {
  const { log, outbox } = core;
  const last = lastIndex(log);
  const hardState = changedHardState(core, log.savedIndex < last);
  if (!hardState && log.savedIndex >= last) {
    const waiting = core.persists[core.persists.length - 1];
    const target = waiting ? waiting.messages : outbox.messages;
    for (const message of outbox.deferred) target.push(message);
    return null;
  }
  const entries = [];
  for (let at = log.savedIndex + 1; at <= last; at++) entries.push(entryAt(log, at));
  log.savedIndex = last;
  core.persistSeq += 1;
  core.persists.push({
    seq: core.persistSeq,
    lastIndex: last,
    hardState,
    startedAtMs: core.nowMs,
    messages: outbox.deferred,
  });
  return { seq: core.persistSeq, hardState, entries };
}

/** The hard state to write, if any. Term and vote are written at once, the commit index only along with entries. */
function changedHardState(core: Core, withEntries: boolean): HardState | null {
  const { term, votedFor, commit, savedHardState: saved } = core;
  const must = term !== saved.term || votedFor !== saved.votedFor;
  if (!must && !(withEntries && commit !== saved.commit)) return null;
  core.savedHardState = { term, votedFor, commit };
  return core.savedHardState;
}
