/**
 * Writes log lines asynchronously through a bounded queue. A stalled disk or log reader must not block the event loop,
 * which also runs Raft. So lines are dropped when the queue is full, and the loss is reported later.
 *
 * @module
 */
import { type Clock, withTimeout } from "../../../base/mod.ts";

/** The queue limit for a slow reader. Further lines are dropped, and the loss is logged. */
export const MAX_QUEUED_CHARS = 4 * 1024 * 1024;
/** The maximum size of one write. */
const MAX_BATCH_CHARS = 64 * 1024;
/** The time limit for the final flush. */
export const FLUSH_TIMEOUT_MS = 2000;

/** Where lines go, such as `Deno.stderr`. */
export type LogDestination = Pick<Deno.FsFile, "write" | "writeSync">;

/** Returns the byte count of a write. Throws if it is zero, because the write would be retried forever. */
function requireProgress(count: number): number {
  if (count <= 0) throw new Error("The log output accepted no bytes");
  return count;
}

/** Writes lines in order, without blocking the caller. */
export class LineWriter {
  #queue: string[] = [];
  /** The size of the queue, including one newline per line. */
  #queuedChars = 0;
  /** The lines that were lost and have not been reported yet. */
  #droppedCount = 0;
  /** The task that drains the queue; null while it is idle. */
  #pumping: Promise<void> | null = null;
  /**
   * Whether a write is overdue. A timer sets it, because elapsed time alone could also mean that this process was busy.
   */
  #isStalled = false;
  #isClosed = false;

  /** `lostLine` formats the line that reports dropped lines. */
  constructor(
    private readonly output: LogDestination,
    private readonly clock: Clock,
    private readonly lostLine: (count: number) => string,
  ) {}

  /** Queues a line, given without its newline. */
  write(line: string): void {
    if (this.#isClosed) return;
    if (this.#queuedChars + line.length >= MAX_QUEUED_CHARS) {
      this.#droppedCount += 1;
      return;
    }
    this.#queue.push(line);
    this.#queuedChars += line.length + 1;
    this.#pumping ??= this.#pump();
  }

  /** Writes the queued lines before the process exits, unless the reader has stalled: that would block the exit. */
  flushSync(): void {
    if (this.#isStalled) return;
    try {
      while (this.#hasOutput()) {
        const { bytes } = this.#takeBatch();
        let written = 0;
        while (written < bytes.length) written += requireProgress(this.output.writeSync(bytes.subarray(written)));
      }
    } catch {
      // The process is exiting and its log has failed, so there is nowhere to report any error.
    }
  }

  /** Takes no more lines, and resolves when all are written or the time has run out. */
  async close(): Promise<void> {
    this.#isClosed = true;
    if (this.#pumping) await withTimeout(this.#pumping, { clock: this.clock, timeoutMs: FLUSH_TIMEOUT_MS });
    // Discard the lines that a stalled reader has not taken, so that the exit does not retry them.
    this.#queue = [];
    this.#droppedCount = 0;
  }

  #hasOutput(): boolean {
    return this.#queue.length > 0 || this.#droppedCount > 0;
  }

  /** Writes batches until no output is left. At most one call runs at a time. */
  async #pump(): Promise<void> {
    while (this.#hasOutput()) {
      const { bytes, count } = this.#takeBatch();
      const timer = this.clock.after(FLUSH_TIMEOUT_MS, () => {
        this.#isStalled = true;
      });
      try {
        let written = 0;
        while (written < bytes.length) written += requireProgress(await this.output.write(bytes.subarray(written)));
      } catch {
        // The error cannot be logged now. The next successful write reports the loss.
        this.#droppedCount += count;
        // With only the loss notice left, retrying would spin on a broken output. The next line restarts the pump.
        if (this.#queue.length === 0) break;
      } finally {
        timer.cancel();
        this.#isStalled = false;
      }
    }
    this.#pumping = null;
  }

  /**
   * Removes the next batch from the queue. `count` is the number of lines lost if its write fails, including earlier
   * losses that the batch reports.
   */
  #takeBatch(): { bytes: Uint8Array; count: number } {
    let text = "";
    let count = 0;
    for (const line of this.#queue) {
      // The first line is always taken, even if it exceeds the batch size.
      if (count > 0 && text.length + line.length > MAX_BATCH_CHARS) break;
      text += `${line}\n`;
      count += 1;
    }

    this.#queuedChars -= text.length;
    this.#queue = this.#queue.slice(count);
    // Lines are dropped when the queue is full, so the notice belongs after the queued lines.
    if (this.#queue.length === 0 && this.#droppedCount > 0) {
      text += `${this.lostLine(this.#droppedCount)}\n`;
      count += this.#droppedCount;
      this.#droppedCount = 0;
    }
    return { bytes: new TextEncoder().encode(text), count };
  }
}
