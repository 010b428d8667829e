import { type Clock, withTimeout } from "../../base/mod.ts";

/** The queue limit for a slow reader. Further lines are dropped, and the loss is logged. */
export const MAX_QUEUED_CHARS = 4 * 1024 * 1024;
/** The maximum size of one write. */
const MAX_BATCH_CHARS = 64 * 1024;
/** The time limit for the final flush. */
export const FLUSH_TIMEOUT_MS = 2000;

/** Where lines go, such as `Deno.stderr`. */
export interface LogDestination {
  /** Writes some of the bytes without blocking the event loop. */
  write(bytes: Uint8Array): Promise<number>;
  /** Writes some of the bytes synchronously. */
  writeSync(bytes: Uint8Array): number;
}

/** Writes lines in order, without blocking the caller. */
export interface LineWriter {
  /** Queues a line, given without its newline. */
  write(line: string): void;
  /**
   * Writes the queued lines synchronously before the process exits. Does nothing if the reader has stalled, because
   * the write would block the exit forever.
   */
  flushSync(): void;
  /** Takes no more lines, and resolves when all are written or the time has run out. */
  close(): Promise<void>;
}

/** The options of {@linkcode createLineWriter}. */
export interface LineWriterOptions {
  /** Where the lines go. */
  readonly output: LogDestination;
  /** Where time comes from. */
  readonly clock: Clock;
  /** Formats the line that reports dropped lines. */
  readonly lostLine: (count: number) => string;
}

/** The queued lines and their total size. */
interface Queue {
  lines: string[];
  chars: number;
  lost: number;
}

interface Batch {
  readonly bytes: Uint8Array;
  /** The lines lost if the write fails, including the earlier losses that this batch reports. */
  readonly lines: number;
}

const encoder = new TextEncoder();

function takeBatch(
  queue: Queue,
  lostLine: LineWriterOptions["lostLine"],
): Batch {
  let text = "";
  let lines = 0;
  for (const line of queue.lines) {
    if (lines > 0 && text.length + line.length > MAX_BATCH_CHARS) break;
    text += `${line}\n`;
    lines += 1;
  }
  queue.chars -= text.length;
  queue.lines = queue.lines.slice(lines);
  // Lines are dropped when the queue is full, so the notice belongs after the queued lines.
  if (queue.lines.length === 0 && queue.lost > 0) {
    text += `${lostLine(queue.lost)}\n`;
    lines += queue.lost;
    queue.lost = 0;
  }
  return { bytes: encoder.encode(text), lines };
}

function isEmpty(queue: Queue): boolean {
  return queue.lines.length === 0 && queue.lost === 0;
}

/** A write of zero bytes would be retried forever. */
function advance(at: number, count: number): number {
  if (count <= 0) throw new Error("The log output accepted no bytes");
  return at + count;
}

async function writeAll(
  output: LogDestination,
  bytes: Uint8Array,
): Promise<void> {
  let at = 0;
  while (at < bytes.length) {
    at = advance(at, await output.write(bytes.subarray(at)));
  }
}

function writeAllSync(output: LogDestination, bytes: Uint8Array): void {
  let at = 0;
  while (at < bytes.length) {
    at = advance(at, output.writeSync(bytes.subarray(at)));
  }
}

/**
 * Makes a writer of lines.
 *
 * @param options The output and the clock.
 * @returns The writer.
 */
export function createLineWriter(options: LineWriterOptions): LineWriter {
  const { output, clock, lostLine } = options;
  const queue: Queue = { lines: [], chars: 0, lost: 0 };
  let pumping: Promise<void> | null = null;
  let batchSinceMs: number | null = null;
  let isClosed = false;

  async function pump(): Promise<void> {
    while (!isEmpty(queue)) {
      const { bytes, lines } = takeBatch(queue, lostLine);
      batchSinceMs = clock.nowMs();
      try {
        await writeAll(output, bytes);
      } catch {
        // The error cannot be logged now. The next successful write reports the loss.
        queue.lost += lines;
        if (queue.lines.length === 0) break;
      } finally {
        batchSinceMs = null;
      }
    }
    pumping = null;
  }

  function write(line: string): void {
    if (isClosed) return;
    if (queue.chars + line.length >= MAX_QUEUED_CHARS) {
      queue.lost += 1;
      return;
    }
    queue.lines.push(line);
    queue.chars += line.length + 1;
    pumping ??= pump();
  }

  function flushSync(): void {
    const hasStalled = batchSinceMs !== null &&
      clock.nowMs() - batchSinceMs > FLUSH_TIMEOUT_MS;
    if (hasStalled) return;
    try {
      while (!isEmpty(queue)) {
        writeAllSync(output, takeBatch(queue, lostLine).bytes);
      }
    } catch {
      // The process is exiting and its output is already closed.
    }
  }

  return {
    write,
    flushSync,
    close: async () => {
      isClosed = true;
      if (pumping !== null) {
        await withTimeout(pumping, { clock, timeoutMs: FLUSH_TIMEOUT_MS });
      }
      // Discard the lines that a stalled reader has not taken, so that the exit does not retry them.
      queue.lines = [];
      queue.lost = 0;
    },
  };
}
