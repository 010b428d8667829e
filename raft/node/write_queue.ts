/**
 * Serializes the driver's writes to the log, which a store requires never to overlap. Batches that arrive during a
 * write are merged, so under load many share one sync.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import type { Entry, HardState, Index, PersistBatch, Term } from "../core/mod.ts";
import type { LogBatch } from "../ports.ts";
import type { DriverPorts } from "./driver_ports.ts";

/** Discards the log up to a position ("compact"), or all of it ("reset"). */
interface BaseChange {
  readonly kind: "compact" | "reset";
  readonly index: Index;
  readonly term: Term;
  readonly done?: () => void;
}

/** Batches that become one write. */
interface Append {
  readonly kind: "append";
  readonly batches: PersistBatch[];
  readonly queuedAtMs: number;
}

/** The pending writes. Adding one does not start it, so that the driver can send its messages first. */
export class WriteQueue {
  /** Oldest first. A write stays here until it has completed. */
  readonly #writes: (Append | BaseChange)[] = [];
  #isWriting = false;

  /** @param onPersisted Called when all batches up to `seq` are durable. */
  constructor(private readonly ports: DriverPorts, private readonly onPersisted: (seq: number) => void) {}

  get length(): number {
    return this.#writes.length;
  }

  /** Adds a batch to the last write if that is an append which has not started, and otherwise queues a new one. */
  addBatch(batch: PersistBatch): void {
    const last = this.#writes.at(-1);
    const hasLastStarted = this.#isWriting && this.#writes.length === 1;
    if (last?.kind === "append" && !hasLastStarted) last.batches.push(batch);
    else this.#writes.push({ kind: "append", batches: [batch], queuedAtMs: this.ports.nowMs() });
  }

  /** Queues a compaction or a reset. Batches are never merged across it. */
  addBaseChange(change: BaseChange): void {
    this.#writes.push(change);
  }

  /** Starts the oldest queued write, unless one is in progress. The others follow automatically. */
  writeNext(): void {
    const [write] = this.#writes;
    if (this.#isWriting || !write) return;
    this.#isWriting = true;
    const { disk } = this.ports;
    const done = (error: Error | null): void => this.#onWritten(write, error);
    switch (write.kind) {
      case "append":
        return disk.append(mergeBatches(write.batches), done);
      case "compact":
        return disk.compact(write.index, write.term, done);
      case "reset":
        return disk.reset(write.index, write.term, done);
    }
  }

  #onWritten(write: Append | BaseChange, error: Error | null): void {
    const { observer, nowMs } = this.ports;
    this.#isWriting = false;
    // After a failed write or sync, the disk's content is unknown, and a retry could falsely succeed.
    if (error) return this.ports.fail(error);
    this.#writes.shift();
    if (write.kind === "append") {
      const count = write.batches.reduce((sum, { entries }) => sum + entries.length, 0);
      observer.persisted?.(count, nowMs() - write.queuedAtMs);
      this.onPersisted(present(write.batches.at(-1), "the last batch").seq);
    } else {
      write.done?.();
    }
    this.writeNext();
  }
}

/** Merges batches into one write. The last hard state wins, and a later entry replaces those from its index on. */
function mergeBatches(batches: readonly PersistBatch[]): LogBatch {
  const [first] = batches;
  if (first && batches.length === 1) return first;
  let hardState: HardState | null = null;
  const entries: Entry[] = [];
  for (const batch of batches) {
    hardState = batch.hardState ?? hardState;
    const from = batch.entries[0]?.index;
    const start = entries[0]?.index;
    if (from !== undefined && start !== undefined) {
      // A new leader may overwrite entries that are still queued: [5, 6, 7] followed by [6'] becomes [5, 6'].
      entries.length = Math.min(entries.length, Math.max(0, from - start));
    }
    for (const entry of batch.entries) entries.push(entry);
  }
  return { hardState, entries };
}
