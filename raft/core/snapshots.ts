/**
 * Snapshot transfer and log compaction (paper §7): first the sender, then the receiver, then compaction.
 *
 * A snapshot travels one chunk at a time. Each response names the offset that the receiver wants next, so lost and
 * duplicated chunks need no special handling. The driver does the I/O, and the core may have moved on by the time it
 * completes. So each completion is checked against the current transfer.
 *
 * The receiver passes through these stages:
 *
 * ```text
 * idle --expected chunk--> writing --last chunk written--> installing --installed--> (no transfer)
 *  ^                          |
 *  +------chunk written-------+
 * ```
 *
 * @module
 */
import { invariant } from "../../base/mod.ts";
import { compactConfigurations } from "./configuration.ts";
import type { CoreInput } from "./effects.ts";
import { advanceCommit, appendAsLeader } from "./entries.ts";
import { clearLog, dropLogPrefix, indexBeforeTail, lastIndex, termAt } from "./log.ts";
import type { SnapshotChunk, SnapshotResponse } from "./messages.ts";
import { type Requester, send, sendReply, sendReplyWhenDurable } from "./outbox.ts";
import { becomeProbe, becomeReplicate, becomeSnapshot, type Progress, recordAck } from "./progress.ts";
import type { Core, SnapshotReceiveState } from "./state.ts";
import { continueTransfer } from "./transfer.ts";
import type { Index, SnapshotMeta } from "./types.ts";

/** Sends the newest snapshot to a member whose next entry was compacted (paper §7). */
export function startSendingSnapshot(core: Core, progress: Progress): void {
  // The member's process is down. Replication calls this again when it is back.
  if (progress.gone) return;
  const { snapshot } = core;
  invariant(
    snapshot !== null && snapshot.index >= core.log.baseIndex,
    "the log was compacted beyond the newest snapshot",
  );
  becomeSnapshot(progress, snapshot);
  requestChunk(core, progress);
}

/** Asks the driver to read the next chunk from disk. */
function requestChunk(core: Core, progress: Progress): void {
  const { state } = progress;
  if (state.kind !== "snapshot") return;
  const { snapshot, offset } = state;
  if (snapshot.index < core.log.baseIndex) {
    // The entries after this snapshot are compacted, so the member needs a newer snapshot.
    becomeProbe(progress);
    return;
  }
  state.waiting = true;
  state.sentAtMs = core.nowMs;
  core.outbox.snapshots.push({ kind: "read_chunk", to: progress.id, snapshot, offset });
}

/** Sends a chunk that the driver has read. */
export function onChunkRead(core: Core, input: Extract<CoreInput, { kind: "chunk_read" }>): void {
  const { leader } = core;
  const progress = leader?.progress.get(input.to);
  const { snapshot, offset, data } = input;
  if (!leader || progress?.state.kind !== "snapshot") return;
  const { state } = progress;
  const isCurrentChunk = state.snapshot.index === snapshot.index && state.offset === offset;
  if (!isCurrentChunk) return;
  if (data === null) {
    // The read failed. `retrySnapshot` starts over after its timeout.
    state.isUnreadable = true;
    state.sentAtMs = core.nowMs;
    // The damaged snapshot must be replaced by one with a higher index. An idle cluster needs an entry for that.
    if (lastIndex(core.log) === snapshot.index) appendAsLeader(core, leader, "noop", new Uint8Array());
    return;
  }
  send(core, progress.id, { kind: "snapshot_chunk", snapshot, offset, data });
}

/** Continues with the chunk that the receiver requests. */
export function onSnapshotResponse(core: Core, response: SnapshotResponse): void {
  const { leader } = core;
  const progress = leader?.progress.get(response.from);
  if (!leader || !progress) return;
  progress.lastContactMs = core.nowMs;
  const { state } = progress;
  if (state.kind !== "snapshot") return;
  if (state.snapshot.index !== response.index) return;
  if (response.done) {
    recordAck(progress, response.index);
    becomeReplicate(progress);
    continueTransfer(core, leader, progress);
    return;
  }

  // The requested chunk is already on its way. Answering a duplicate response would double all further chunks.
  const isDuplicate = state.waiting && response.nextOffset === state.offset;
  if (isDuplicate) return;
  state.offset = response.nextOffset;
  requestChunk(core, progress);
}

/** Resends an unacknowledged chunk, or restarts the transfer if a chunk could not be read. */
export function retrySnapshot(core: Core, progress: Progress): void {
  const { state } = progress;
  if (state.kind !== "snapshot") return;
  if (core.nowMs - state.sentAtMs < core.options.snapshotRetryMs) return;
  if (progress.gone || state.isUnreadable) becomeProbe(progress);
  else requestChunk(core, progress);
}

/** Handles a snapshot chunk from the leader (paper §7). */
export function onSnapshotChunk(core: Core, chunk: SnapshotChunk): void {
  const { snapshot, offset, data } = chunk;
  // An installation cannot be interrupted. The leader resends a chunk that gets no response.
  if (core.receiving?.stage === "installing") return;
  if (snapshot.index <= core.commit) {
    // This node already has everything in the snapshot. Installing it would move the state machine backwards.
    discardReceiving(core);
    acknowledgeSnapshot(core, chunk, snapshot.index);
    return;
  }

  if (!isSameTransfer(core.receiving, chunk)) {
    discardReceiving(core);
    core.receiving = {
      snapshot,
      from: chunk.from,
      fromIncarnation: chunk.fromIncarnation,
      term: chunk.term,
      offset: 0,
      stage: "idle",
    };
  }

  const { receiving } = core;
  // One chunk is written at a time. When that write completes, it requests the next.
  if (!receiving || receiving.stage !== "idle") return;
  if (offset !== receiving.offset) {
    // A duplicate, or this node has lost the earlier chunks. Tell the sender where to continue.
    requestOffset(core, chunk, snapshot.index, receiving.offset);
    return;
  }
  receiving.stage = "writing";
  receiving.offset = offset + data.length;
  core.outbox.snapshots.push({ kind: "write_chunk", snapshot, offset, data });
}

/** Whether the chunk belongs to the current transfer. Two senders' snapshots may differ in their bytes. */
function isSameTransfer(receiving: SnapshotReceiveState | null, chunk: SnapshotChunk): boolean {
  return receiving !== null && receiving.from === chunk.from && receiving.term === chunk.term &&
    receiving.snapshot.index === chunk.snapshot.index;
}

/** Discards a partly received snapshot, unless it is being installed. */
function discardReceiving(core: Core): void {
  const { receiving } = core;
  if (!receiving || receiving.stage === "installing") return;
  core.receiving = null;
  const { index } = receiving.snapshot;
  core.outbox.snapshots.push({ kind: "discard", index });
}

/** Requests the next chunk, or starts the installation after the last one. */
export function onChunkWritten(core: Core, input: Extract<CoreInput, { kind: "chunk_written" }>): void {
  const { receiving } = core;
  if (!receiving || receiving.snapshot.index !== input.index) return;
  // With another offset, the chunk belongs to a former leader's snapshot at the same index.
  if (receiving.stage !== "writing" || receiving.offset !== input.nextOffset) return;
  const { snapshot } = receiving;
  receiving.stage = "idle";
  if (snapshot.index <= core.commit) {
    // Appends have overtaken the transfer while the chunk was being written.
    discardReceiving(core);
    acknowledgeSnapshot(core, receiving, snapshot.index);
    return;
  }
  if (input.nextOffset < snapshot.sizeBytes) {
    requestOffset(core, receiving, snapshot.index, input.nextOffset);
    return;
  }

  receiving.stage = "installing";
  // If the log has the snapshot's last entry, the entries after it may have been acknowledged, and must be kept.
  // Otherwise the log is too short or has diverged, and the snapshot replaces it.
  const keepLog = termAt(core.log, snapshot.index) === snapshot.term;
  core.outbox.snapshots.push({ kind: "install", snapshot, keepLog });
}

/** Abandons the transfer. The sender's next attempt restarts it. */
export function onChunkFailed(core: Core, index: Index): void {
  const { receiving } = core;
  const isCurrentWrite = receiving?.stage === "writing" && receiving.snapshot.index === index;
  if (isCurrentWrite) core.receiving = null;
}

/** Updates the core after a received snapshot is durable and the state machine is restored. */
export function onSnapshotInstalled(core: Core, snapshot: SnapshotMeta): void {
  const { receiving, log } = core;
  core.receiving = null;
  core.snapshot = snapshot;
  // This must agree with `keepLog` in `onChunkWritten`, which decided the same for the log on disk.
  const logMatchesSnapshot = termAt(log, snapshot.index) === snapshot.term;
  if (logMatchesSnapshot) {
    advanceCommit(core, snapshot.index);
    compactLog(core, snapshot.index);
  } else {
    replaceLog(core, snapshot);
  }
  compactConfigurations(core.configurations, snapshot.index);
  if (receiving) acknowledgeSnapshot(core, receiving, snapshot.index);
}

/** Discards the whole log and the configurations derived from it, and continues after the snapshot. */
function replaceLog(core: Core, snapshot: SnapshotMeta): void {
  clearLog(core.log, snapshot.index, snapshot.term);
  // Writes in flight belong to the discarded log, and must not mark later entries as durable.
  for (const persist of core.persists) persist.lastIndex = Math.min(persist.lastIndex, snapshot.index);
  core.commit = snapshot.index;
  core.configurations.length = 0;
  core.configurations.push({ index: snapshot.configurationIndex, configuration: snapshot.configuration });
}

function requestOffset(core: Core, sender: Requester, index: Index, nextOffset: number): void {
  sendReply(core, sender, core.term, { kind: "snapshot_response", index, nextOffset, done: false });
}

/** Ends a transfer. This also acknowledges the entries up to `index`, so it waits until they are durable. */
function acknowledgeSnapshot(core: Core, sender: Requester, index: Index): void {
  sendReplyWhenDurable(core, sender, { kind: "snapshot_response", index, nextOffset: 0, done: true });
}

/** Discards the durable entries up to `index`. */
function compactLog(core: Core, index: Index): void {
  const { log } = core;
  const target = Math.min(index, log.stableIndex);
  if (target <= log.baseIndex) return;
  dropLogPrefix(log, target);
  core.outbox.snapshots.push({ kind: "compact", index: log.baseIndex, term: log.baseTerm });
}

/**
 * Records a local snapshot and compacts the log. Trailing entries stay for followers that lag a little. More stay, up
 * to a limit, while a member receives a snapshot: otherwise it would need another one right after installing it.
 */
export function onSnapshotTaken(core: Core, snapshot: SnapshotMeta): void {
  // A leader's snapshot may have been installed while this one was being written.
  if (core.snapshot && core.snapshot.index >= snapshot.index) return;
  core.snapshot = snapshot;
  compactConfigurations(core.configurations, snapshot.index);

  const { trailingEntries, trailingBytes, maxTrailingEntries, maxTrailingBytes } = core.options;
  let keepFrom = indexBeforeTail(core.log, snapshot.index, trailingEntries, trailingBytes);
  for (const { state } of core.leader?.progress.values() ?? []) {
    if (state.kind !== "snapshot") continue;
    keepFrom = Math.min(keepFrom, state.snapshot.index);
  }
  const oldest = indexBeforeTail(core.log, snapshot.index, maxTrailingEntries, maxTrailingBytes);
  compactLog(core, Math.max(keepFrom, oldest));
}
