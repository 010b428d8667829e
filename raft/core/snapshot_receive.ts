import { compactConfigurations } from "./configuration.ts";
import { advanceCommit } from "./entries.ts";
import type { CoreInput } from "./effects.ts";
import { clearLog, termAt } from "./log.ts";
import { compactLog } from "./compaction.ts";
import type { SnapshotChunk } from "./messages.ts";
import { type Requester, sendReply, sendReplyWhenDurable } from "./outbox.ts";
import type { Core, SnapshotReceiveState } from "./state.ts";
import type { Index, SnapshotMeta } from "./types.ts";

/** Handles a snapshot chunk from the leader (paper §7). */
export function onSnapshotChunk(core: Core, chunk: SnapshotChunk): void {
  const { snapshot, offset, data } = chunk;
  if (core.receiving?.stage === "installing") return;
  if (snapshot.index <= core.commit) {
    discardReceiving(core);
    respond(core, chunk, snapshot.index, 0, true);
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
  if (!receiving || receiving.stage !== "idle") return;
  if (offset !== receiving.offset) {
    respond(core, chunk, snapshot.index, receiving.offset, false);
    return;
  }
  receiving.stage = "writing";
  receiving.offset = offset + data.length;
  core.outbox.snapshots.push({ kind: "write_chunk", snapshot, offset, data });
}

/** Whether the chunk belongs to the current transfer. Two senders' snapshots may differ in their bytes. */
function isSameTransfer(
  receiving: SnapshotReceiveState | null,
  chunk: SnapshotChunk,
): boolean {
  return receiving !== null && receiving.from === chunk.from &&
    receiving.term === chunk.term &&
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
export function onChunkWritten(
  core: Core,
  input: Extract<CoreInput, { kind: "chunk_written" }>,
): void {
  const { receiving } = core;
  if (!receiving || receiving.snapshot.index !== input.index) return;
  // With another offset, the chunk belongs to a former leader's snapshot at the same index.
  if (receiving.stage !== "writing" || receiving.offset !== input.nextOffset) {
    return;
  }
  const { snapshot } = receiving;
  receiving.stage = "idle";
  if (snapshot.index <= core.commit) {
    discardReceiving(core);
    respond(core, receiving, snapshot.index, 0, true);
    return;
  }
  if (input.nextOffset < snapshot.sizeBytes) {
    respond(core, receiving, snapshot.index, input.nextOffset, false);
    return;
  }
  receiving.stage = "installing";
  const keepLog = termAt(core.log, snapshot.index) === snapshot.term;
  core.outbox.snapshots.push({ kind: "install", snapshot, keepLog });
}

/** Abandons the transfer. The sender's next attempt restarts it. */
export function onChunkFailed(core: Core, index: Index): void {
  const { receiving } = core;
  const failed = receiving?.stage === "writing" &&
    receiving.snapshot.index === index;
  if (failed) core.receiving = null;
}

/** Updates the core after a received snapshot is durable and the state machine is restored. */
export function onSnapshotInstalled(core: Core, snapshot: SnapshotMeta): void {
  const { receiving, log } = core;
  core.receiving = null;
  core.snapshot = snapshot;
  if (termAt(log, snapshot.index) === snapshot.term) {
    advanceCommit(core, snapshot.index);
    compactLog(core, snapshot.index);
  } else {
    clearLog(log, snapshot.index, snapshot.term);
    for (const persist of core.persists) {
      persist.lastIndex = Math.min(persist.lastIndex, snapshot.index);
    }
    core.commit = snapshot.index;
    core.configurations.length = 0;
    core.configurations.push({
      index: snapshot.configurationIndex,
      configuration: snapshot.configuration,
    });
  }
  compactConfigurations(core.configurations, snapshot.index);
  if (receiving) respond(core, receiving, snapshot.index, 0, true);
}

function respond(
  core: Core,
  requester: Requester,
  index: number,
  nextOffset: number,
  done: boolean,
): void {
  const kind = "snapshot_response";
  const body = { kind, index, nextOffset, done } as const;
  // `done` also acknowledges entries, which may not be durable yet.
  if (done) sendReplyWhenDurable(core, requester, body);
  else sendReply(core, requester, core.term, body);
}
