import { invariant } from "../../base/mod.ts";
import type { CoreInput } from "./effects.ts";
import { appendAsLeader } from "./entries.ts";
import { lastIndex } from "./log.ts";
import type { SnapshotResponse } from "./messages.ts";
import { send } from "./outbox.ts";
import {
  becomeProbe,
  becomeReplicate,
  becomeSnapshot,
  type Progress,
  recordAck,
} from "./progress.ts";
import type { Core } from "./state.ts";
import { continueTransfer } from "./transfer.ts";

/** Sends the newest snapshot to a member whose next entry was compacted (paper §7). */
export function startSendingSnapshot(core: Core, progress: Progress): void {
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
  core.outbox.snapshots.push({
    kind: "read_chunk",
    to: progress.id,
    snapshot,
    offset,
  });
}

/** Sends a chunk that the driver has read. */
export function onChunkRead(
  core: Core,
  input: Extract<CoreInput, { kind: "chunk_read" }>,
): void {
  const { leader } = core;
  const progress = leader?.progress.get(input.to);
  const { snapshot, offset, data } = input;
  if (!leader || progress?.state.kind !== "snapshot") return;
  const { state } = progress;
  if (state.snapshot.index !== snapshot.index || state.offset !== offset) {
    return;
  }
  if (data === null) {
    state.isUnreadable = true;
    state.sentAtMs = core.nowMs;
    // The damaged snapshot must be replaced by one with a higher index. An idle cluster needs an entry for that.
    if (lastIndex(core.log) === snapshot.index) {
      appendAsLeader(core, leader, "noop", new Uint8Array());
    }
    return;
  }
  send(core, progress.id, { kind: "snapshot_chunk", snapshot, offset, data });
}

/** Continues with the chunk that the receiver requests. */
export function onSnapshotResponse(
  core: Core,
  response: SnapshotResponse,
): void {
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
  // Ignore a duplicate response.
  if (state.waiting && response.nextOffset === state.offset) return;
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
