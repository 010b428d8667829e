/**
 * Collects the core's output. Handlers only change state and queue messages; the appends and the disk write are derived
 * here, once for any number of steps. This is what batches work under load.
 *
 * @module
 */
import type { Effects, PersistBatch } from "./effects.ts";
import { entryAt, lastIndex } from "./log.ts";
import { beginReadRound, confirmReads } from "./reads.ts";
import { replicate } from "./replication.ts";
import { type Core, emptyOutbox } from "./state.ts";
import type { HardState } from "./types.ts";
import { broadcastHeartbeat } from "./heartbeat.ts";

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
      // A sole voter is its own quorum, and will get no response that could confirm the round.
      confirmReads(core, leader);
    }
    replicate(core, leader);
  }

  // This must precede the reset of the outbox, because it takes over the deferred messages.
  const persist = takePersistBatch(core);
  const { outbox } = core;
  const { messages, reads, refused, changes, transfers, snapshots, probes } = outbox;
  Object.assign(outbox, emptyOutbox());
  return { messages, persist, reads, refused, changes, transfers, snapshots, probes };
}

/** Builds the next batch to persist, and attaches the messages that may be sent only after it is durable. */
function takePersistBatch(core: Core): PersistBatch | null {
  const { log, outbox } = core;
  const last = lastIndex(log);
  const hasEntries = log.savedIndex < last;
  const hardState = changedHardState(core, hasEntries);
  if (!hardState && !hasEntries) {
    // Nothing new to write, but a deferred message may depend on a write in flight, as the acknowledgement of a
    // duplicate append does. So it waits for the newest one.
    const inflight = core.persists[core.persists.length - 1];
    const target = inflight ? inflight.messages : outbox.messages;
    for (const message of outbox.deferred) target.push(message);
    return null;
  }

  const entries = [];
  for (let index = log.savedIndex + 1; index <= last; index++) entries.push(entryAt(log, index));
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

/**
 * Returns the hard state to write, if any. A new term or vote forces a write. The commit index can be learned again
 * after a restart, so it is written only along with entries.
 */
function changedHardState(core: Core, withEntries: boolean): HardState | null {
  const { term, votedFor, commit, savedHardState: saved } = core;
  const voteChanged = term !== saved.term || votedFor !== saved.votedFor;
  const savesCommit = withEntries && commit !== saved.commit;
  if (!voteChanged && !savesCommit) return null;
  core.savedHardState = { term, votedFor, commit };
  return core.savedHardState;
}
