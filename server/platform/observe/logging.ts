import {
  configureSync,
  getConfig,
  type LogRecord,
  resetSync,
} from "@logtape/logtape";
import {
  type Clock,
  messageOf,
  systemClock,
  withTimeout,
} from "../../../base/mod.ts";
import { type LogLevel, ROOT_CATEGORY } from "./logger.ts";
import { type LogValue, sanitizeLogFields, sanitizeLogText } from "./redact.ts";

/** How many events are remembered. */
const MAX_RECENT = 1000;
/** Control, invisible and bidirectional characters, line and paragraph separators, and lone surrogates. */
const UNPRINTABLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]/gu;
/** A text value that needs no quotes. */
const BARE = /^[^\s"'=\\{}[\],]+$/;
/** The queue limit for a slow reader. Further lines are dropped, and the loss is logged. */
export const MAX_QUEUED_CHARS = 4 * 1024 * 1024;
/** The maximum size of one write. */
const MAX_BATCH_CHARS = 64 * 1024;
/** The time limit for the final flush. */
export const FLUSH_TIMEOUT_MS = 2000;

/** Settings of {@linkcode configureLogging}. */
export interface LoggingOptions {
  /** The least severe events that are written. */
  readonly level: LogLevel;
  /** Lines for people, or JSON for machines. */
  readonly format: "text" | "json";
  /** The node that writes. */
  readonly node: LoggingNode;
  /**
   * Where the lines go.
   *
   * @default {Deno.stderr}
   */
  readonly output?: LogDestination;
  /**
   * Where time comes from.
   *
   * @default {systemClock()}
   */
  readonly clock?: Clock;
}

/** An event that was logged, as text. */
export interface RecentLogEvent {
  /** Counts the events of this process, from 1. */
  readonly sequence: number;
  readonly atMs: number;
  readonly level: string;
  /** The logger's category. */
  readonly source: string;
  /** The message with its fields, secrets redacted. */
  readonly message: string;
}

/** A process's log. */
export interface Logging {
  /** The last events, oldest first. */
  recent(): readonly RecentLogEvent[];
  /** Changes the log level. */
  setLevel(level: LogLevel): void;
  /**
   * Writes the queued lines synchronously. Call it on an uncaught error; `Deno.exit` triggers it automatically.
   */
  flushSync(): void;
  /** Ends logging, and resolves when all lines are written or two seconds have passed. */
  dispose(): Promise<void>;
}

function createWriter(
  options: LoggingOptions,
  format: LogFormatter,
): LineWriter {
  return createLineWriter({
    output: options.output ?? Deno.stderr,
    clock: options.clock ?? systemClock(),
    lostLine: (count) =>
      format({
        category: [ROOT_CATEGORY, "logging"],
        level: "warning",
        message: [],
        rawMessage: "Lines of the log were lost: it was not read in time",
        timestamp: Date.now(),
        properties: { count },
      }),
  });
}

function recentOf(record: LogRecord, sequence: number): RecentLogEvent {
  return {
    sequence,
    atMs: record.timestamp,
    level: record.level,
    source: formatLogCategory(record),
    message: formatLogBody(record),
  };
}

/**
 * Starts writing the events of all loggers in this process: one line each, in order, without blocking the caller.
 *
 * @param options The level, the format and the output.
 * @returns The handle that controls and stops logging.
 * @throws {Error} When logging is configured already.
 *
 * @example Usage
 * ```ts
 * import { configureLogging } from "./logging.ts";
 * import { logger } from "./logger.ts";
 *
 * const logging = configureLogging({
 *   level: "info",
 *   format: "json",
 *   node: { id: 1, name: "node1" },
 * });
 * logger("raft").info("This node leads", { term: 3 });
 * await logging.dispose();
 * ```
 */
export function configureLogging(options: LoggingOptions): Logging {
  if (getConfig() !== null) {
    throw new Error("Logging is configured already: dispose of it first");
  }
  const format = options.format === "json"
    ? createJsonFormatter(options.node)
    : createTextFormatter(options.node);
  const writer = createWriter(options, format);
  const recent: RecentLogEvent[] = [];
  const configureAt = (level: LogLevel): void =>
    configureSync({
      reset: true,
      sinks: {
        lines: (record) => {
          writer.write(format(record));
          recent.push(recentOf(record, (recent.at(-1)?.sequence ?? 0) + 1));
          if (recent.length > MAX_RECENT) recent.shift();
        },
      },
      loggers: [
        { category: ROOT_CATEGORY, sinks: ["lines"], lowestLevel: level },
        // Only `[log] audit` decides on these. A caller with the right to operate can change the level.
        {
          category: [ROOT_CATEGORY, "audit"],
          sinks: ["lines"],
          parentSinks: "override",
          lowestLevel: "info",
        },
        // LogTape's own messages, for example about a sink that threw.
        {
          category: ["logtape", "meta"],
          sinks: ["lines"],
          lowestLevel: "warning",
        },
      ],
    });
  configureAt(options.level);
  addEventListener("unload", writer.flushSync);
  return {
    recent: () => recent,
    setLevel: configureAt,
    flushSync: writer.flushSync,
    dispose: async () => {
      resetSync();
      await writer.close();
      removeEventListener("unload", writer.flushSync);
    },
  };
}

/** The node that writes the log. */
interface LoggingNode {
  readonly id: number;
  readonly name: string;
}

/** Formats an event as one line, without the newline. */
type LogFormatter = (record: LogRecord) => string;

const SHORT_ESCAPES: ReadonlyMap<string, string> = new Map([
  ["\n", "\\n"],
  ["\r", "\\r"],
  ["\t", "\\t"],
]);

/** The fixed keys of a JSON line. A field with such a name gets a trailing `_`. */
const RESERVED: ReadonlySet<string> = new Set([
  "time",
  "level",
  "node",
  "node_name",
  "category",
  "message",
]);

function escapeUnit(unit: string): string {
  return `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
}

/** Keeps an event on one line, and neutralizes terminal escape sequences. */
function escapeUnprintable(text: string): string {
  return text.replace(
    UNPRINTABLE,
    (one) => SHORT_ESCAPES.get(one) ?? one.split("").map(escapeUnit).join(""),
  );
}

function messageText({ rawMessage, message }: LogRecord): string {
  // Use the raw message: LogTape would treat braces in it as placeholders.
  if (typeof rawMessage === "string") return rawMessage;
  return message.map(String).join("");
}

/** The category without the `pgraft` prefix. */
function formatLogCategory({ category }: LogRecord): string {
  return (category[0] === "pgraft" ? category.slice(1) : category).join(".");
}

function hasStacks({ level }: LogRecord): boolean {
  return level === "error" || level === "fatal";
}

function textValue(value: LogValue): string {
  if (typeof value !== "string") {
    return escapeUnprintable(JSON.stringify(value));
  }
  const escaped = escapeUnprintable(value);
  return escaped === value && BARE.test(value)
    ? value
    : escapeUnprintable(JSON.stringify(value));
}

/**
 * Creates the text formatter: time, level, node, category, message and fields.
 *
 * @param node The node that writes.
 * @returns The formatter.
 */
function createTextFormatter(node: LoggingNode): LogFormatter {
  const name = escapeUnprintable(node.name);
  return (record) => {
    const time = new Date(record.timestamp).toISOString();
    const level = record.level.toUpperCase().padEnd(7);
    const category = escapeUnprintable(formatLogCategory(record));
    return `${time} ${level} ${name} ${category}: ${formatLogBody(record)}`;
  };
}

/**
 * Formats an event's message and fields as text.
 *
 * @param record The event.
 * @returns The text, on one line and without secrets.
 */
function formatLogBody(record: LogRecord): string {
  const stacks = hasStacks(record);
  const fields = sanitizeLogFields(record.properties, {
    errors: "text",
    stacks,
  })
    .map(([key, value]) => ` ${textValue(key)}=${textValue(value)}`);
  return escapeUnprintable(sanitizeLogText(messageText(record))) +
    fields.join("");
}

/**
 * Creates the JSON formatter.
 *
 * @param node The node that writes.
 * @returns The formatter.
 */
function createJsonFormatter(node: LoggingNode): LogFormatter {
  return (record) => {
    const stacks = hasStacks(record);
    const fields = sanitizeLogFields(record.properties, {
      errors: "object",
      stacks,
    })
      .map(([key, value]) => [RESERVED.has(key) ? `${key}_` : key, value]);
    const line = {
      time: new Date(record.timestamp).toISOString(),
      level: record.level,
      node: node.id,
      node_name: node.name,
      category: formatLogCategory(record),
      message: sanitizeLogText(messageText(record)),
      ...Object.fromEntries(fields),
    };
    return escapeUnprintable(JSON.stringify(line));
  };
}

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
interface LineWriterOptions {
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

/** A log file that can be rotated, by renaming or by truncating it. */
interface LogFile extends LogDestination, Disposable {
  /** Opens the path again. If that fails, lines keep going to the previous file. */
  reopen(): Promise<void>;
}

/**
 * Opens a file to append log lines to.
 *
 * @param path The file; it is created if it is missing.
 */
export async function openLogFile(path: string): Promise<LogFile> {
  let file = await openToAppend(path);
  let writing: Promise<number> | null = null;
  return {
    write: (bytes) => writing = file.write(bytes),
    writeSync: (bytes) => file.writeSync(bytes),
    async reopen(): Promise<void> {
      const next = await openToAppend(path);
      using _previous = file;
      file = next;
      await writing?.catch(() => {});
    },
    [Symbol.dispose]: () => file.close(),
  };
}

async function openToAppend(path: string): Promise<Deno.FsFile> {
  try {
    return await Deno.open(path, { create: true, append: true, mode: 0o640 });
  } catch (cause) {
    throw new Error(
      `${
        messageOf(cause)
      }: set file in [log] to a file that the node's user may write`,
      { cause },
    );
  }
}
