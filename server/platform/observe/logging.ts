import { configureSync, getConfig, type LogRecord, resetSync } from "@logtape/logtape";
import {
  type Clock,
  endOf,
  escapeCodeUnit,
  logDestructionTo,
  messageOf,
  systemClock,
  withTimeout,
} from "../../../base/mod.ts";
import { logger, type LogLevel, ROOT_CATEGORY } from "./logger.ts";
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

const SHORT_ESCAPES: ReadonlyMap<string, string> = new Map([["\n", "\\n"], ["\r", "\\r"], ["\t", "\\t"]]);

export interface LoggingOptions {
  /** The least severe events that are written. */
  readonly level: LogLevel;
  readonly format: "text" | "json";
  readonly node: { readonly id: number; readonly name: string };
  /** @default {Deno.stderr} */
  readonly output?: LogDestination;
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
  setLevel(level: LogLevel): void;
  /** Ends logging, and resolves when all lines are written or two seconds have passed. */
  dispose(): Promise<void>;
}

/**
 * Starts writing the events of all loggers in this process: one line each, in order, without blocking the caller.
 *
 * @throws {Error} When logging is configured already.
 */
export function configureLogging({ level, format, node, output = Deno.stderr }: LoggingOptions): Logging {
  if (getConfig() !== null) throw new Error("Logging is configured already: dispose of it first");
  const lineOf = format === "json" ? jsonLine : textLine;
  const writer = new LineWriter(output, systemClock(), (count) =>
    lineOf(node, {
      category: [ROOT_CATEGORY, "logging"],
      level: "warning",
      message: [],
      rawMessage: "Lines of the log were lost: it was not read in time",
      timestamp: Date.now(),
      properties: { count },
    }));
  logDestructionTo((level, message) => logger("data")[level](message));
  const recent: RecentLogEvent[] = [];
  let sequence = 0;
  const lines = (record: LogRecord): void => {
    writer.write(lineOf(node, record));
    recent.push({
      sequence: ++sequence,
      atMs: record.timestamp,
      level: record.level,
      source: categoryOf(record),
      message: bodyOf(record),
    });
    if (recent.length > MAX_RECENT) recent.shift();
  };
  const setLevel = (lowestLevel: LogLevel): void =>
    configureSync({
      reset: true,
      sinks: { lines },
      loggers: [
        { category: ROOT_CATEGORY, sinks: ["lines"], lowestLevel },
        // Only `[log] audit` controls audit lines. The log level must not, because a caller with the right to operate
        // can change it.
        { category: [ROOT_CATEGORY, "audit"], sinks: ["lines"], parentSinks: "override", lowestLevel: "info" },
        // LogTape's own messages, for example about a sink that threw.
        { category: ["logtape", "meta"], sinks: ["lines"], lowestLevel: "warning" },
      ],
    });
  setLevel(level);
  const flush = (): void => writer.flushSync();
  addEventListener("unload", flush);
  return {
    recent: () => recent,
    setLevel,
    dispose: async () => {
      resetSync();
      await writer.close();
      removeEventListener("unload", flush);
    },
  };
}

/** Keeps an event on one line, and neutralizes terminal escape sequences. */
function escapeUnprintable(text: string): string {
  return text.replace(UNPRINTABLE, (one) => SHORT_ESCAPES.get(one) ?? one.split("").map(escapeCodeUnit).join(""));
}

function messageText({ rawMessage, message }: LogRecord): string {
  // Use the raw message: LogTape would treat braces in it as placeholders.
  return sanitizeLogText(typeof rawMessage === "string" ? rawMessage : message.map(String).join(""));
}

function categoryOf({ category }: LogRecord): string {
  return (category[0] === ROOT_CATEGORY ? category.slice(1) : category).join(".");
}

function fieldsOf({ level, properties }: LogRecord, errors: "text" | "object"): [string, LogValue][] {
  return sanitizeLogFields(properties, { errors, stacks: level === "error" || level === "fatal" });
}

function textValue(value: LogValue): string {
  const isBare = typeof value === "string" && BARE.test(value) && escapeUnprintable(value) === value;
  return isBare ? value : JSON.stringify(value);
}

/** An event's message and fields, on one line and without secrets. */
function bodyOf(record: LogRecord): string {
  const fields = fieldsOf(record, "text").map(([key, value]) => ` ${textValue(key)}=${textValue(value)}`);
  return escapeUnprintable(messageText(record) + fields.join(""));
}

function textLine({ name }: LoggingOptions["node"], record: LogRecord): string {
  const time = new Date(record.timestamp).toISOString();
  const level = record.level.toUpperCase().padEnd(7);
  return escapeUnprintable(`${time} ${level} ${name} ${categoryOf(record)}: `) + bodyOf(record);
}

function jsonLine({ id, name }: LoggingOptions["node"], record: LogRecord): string {
  const line: Record<string, unknown> = {
    time: new Date(record.timestamp).toISOString(),
    level: record.level,
    node: id,
    node_name: name,
    category: categoryOf(record),
    message: messageText(record),
  };
  // A field must not hide one of the fixed keys.
  const fields = fieldsOf(record, "object").map(([key, value]) => [Object.hasOwn(line, key) ? `${key}_` : key, value]);
  return escapeUnprintable(JSON.stringify({ ...line, ...Object.fromEntries(fields) }));
}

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

/**
 * Opens a file to append log lines to, and creates it if it is missing. It can be rotated by renaming or truncating it.
 * If `reopen` fails, lines keep going to the previous file.
 */
export async function openLogFile(path: string): Promise<LogDestination & Disposable & { reopen(): Promise<void> }> {
  let file = await openToAppend(path);
  let writing: Promise<number> | null = null;
  return {
    write: (bytes) => writing = file.write(bytes),
    writeSync: (bytes) => file.writeSync(bytes),
    async reopen(): Promise<void> {
      const next = await openToAppend(path);
      using _previous = file;
      file = next;
      await endOf(writing);
    },
    [Symbol.dispose]: () => file.close(),
  };
}

async function openToAppend(path: string): Promise<Deno.FsFile> {
  try {
    return await Deno.open(path, { create: true, append: true, mode: 0o640 });
  } catch (cause) {
    throw new Error(`${messageOf(cause)}: set file in [log] to a file that the node's user may write`, { cause });
  }
}
