import { type Clock, withTimeout } from "../../../base/mod.ts";

/** The queue limit for a slow reader. Further lines are dropped, and the loss is logged. */
export const MAX_QUEUED_CHARS = 4 * 1024 * 1024;
/** The maximum size of one write. */
const MAX_BATCH_CHARS = 64 * 1024;
/** The time limit for the final flush. */
export const FLUSH_TIMEOUT_MS = 2000;

/** Where lines go, such as `Deno.stderr`. */
export type LogDestination = Pick<Deno.FsFile, "write" | "writeSync">;

/** A write of zero bytes would be retried forever. */
function requireProgress(count: number): number {
  if (count <= 0) throw new Error("The log output accepted no bytes");
  return count;
}

/** Writes lines in order, without blocking the caller. */
export class LineWriter {
  #lines: string[] = [];
  #chars = 0;
  #lost = 0;
  #pumping: Promise<void> | null = null;
  /** A timer sets it. The time alone would not tell a reader that has stalled from a process that was busy. */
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
    if (this.#chars + line.length >= MAX_QUEUED_CHARS) {
      this.#lost += 1;
      return;
    }
    this.#lines.push(line);
    this.#chars += line.length + 1;
    this.#pumping ??= this.#pump();
  }

  /** Writes the queued lines before the process exits, unless the reader has stalled: that would block the exit. */
  flushSync(): void {
    if (this.#isStalled) return;
    try {
      while (this.#lines.length + this.#lost > 0) {
        const { bytes } = this.#takeBatch();
        for (let at = 0; at < bytes.length;) at += requireProgress(this.output.writeSync(bytes.subarray(at)));
      }
    } catch {
      // The process is exiting and its output is already closed.
    }
  }

  /** Takes no more lines, and resolves when all are written or the time has run out. */
  async close(): Promise<void> {
    this.#isClosed = true;
    if (this.#pumping) await withTimeout(this.#pumping, { clock: this.clock, timeoutMs: FLUSH_TIMEOUT_MS });
    // Discard the lines that a stalled reader has not taken, so that the exit does not retry them.
    this.#lines = [];
    this.#lost = 0;
  }

  async #pump(): Promise<void> {
    while (this.#lines.length + this.#lost > 0) {
      const { bytes, count } = this.#takeBatch();
      const timer = this.clock.after(FLUSH_TIMEOUT_MS, () => this.#isStalled = true);
      try {
        for (let at = 0; at < bytes.length;) at += requireProgress(await this.output.write(bytes.subarray(at)));
      } catch {
        // The error cannot be logged now. The next successful write reports the loss.
        this.#lost += count;
        if (this.#lines.length === 0) break;
      } finally {
        timer.cancel();
        this.#isStalled = false;
      }
    }
    this.#pumping = null;
  }

  /** `count` is the number of lines lost if the write fails, including earlier losses that this batch reports. */
  #takeBatch(): { bytes: Uint8Array; count: number } {
    let text = "";
    let count = 0;
    for (const line of this.#lines) {
      if (count > 0 && text.length + line.length > MAX_BATCH_CHARS) break;
      text += `${line}\n`;
      count += 1;
    }
    this.#chars -= text.length;
    this.#lines = this.#lines.slice(count);
    // Lines are dropped when the queue is full, so the notice belongs after the queued lines.
    if (this.#lines.length === 0 && this.#lost > 0) {
      text += `${this.lostLine(this.#lost)}\n`;
      count += this.#lost;
      this.#lost = 0;
    }
    return { bytes: new TextEncoder().encode(text), count };
  }
}
