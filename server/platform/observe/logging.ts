/**
 * Configures LogTape for a node's process, and formats each event as one line of text or JSON. Secrets are redacted and
 * control characters escaped, because events may quote untrusted input.
 *
 * @module
 */
import { configureSync, getConfig, type LogRecord, resetSync } from "@logtape/logtape";
import { escapeCodeUnit, logDestructionTo, systemClock } from "../../../base/mod.ts";
import { LineWriter, type LogDestination } from "./line_writer.ts";
import { type ForwardedLogEvent, logger, type LogLevel, ROOT_CATEGORY } from "./logger.ts";
import { type LogValue, sanitizeLogFields, sanitizeLogText } from "./redact.ts";

/** How many events are remembered. */
const MAX_RECENT_EVENTS = 1000;
/** Control, invisible and bidirectional characters, line and paragraph separators, and lone surrogates. */
const UNPRINTABLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]/gu;
/** A text value that needs no quotes. */
const UNQUOTED_VALUE = /^[^\s"'=\\{}[\],]+$/;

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
  /** The message with its code and fields, secrets redacted. */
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
  const formatLine = format === "json" ? jsonLine : textLine;
  const writer = new LineWriter(output, systemClock(), (count) => formatLine(node, lostLinesRecord(count)));
  // The base library has no logger of its own for its reports of destructive operations.
  logDestructionTo(logger("data").log);

  const recent: RecentLogEvent[] = [];
  let sequence = 0;
  const sink = (record: LogRecord): void => {
    writer.write(formatLine(node, record));
    sequence += 1;
    recent.push({
      sequence,
      atMs: record.timestamp,
      level: record.level,
      source: categoryOf(record),
      message: bodyOf(record),
    });
    if (recent.length > MAX_RECENT_EVENTS) recent.shift();
  };

  const setLevel = (lowestLevel: LogLevel): void => routeEventsTo(sink, lowestLevel);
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

/** Configures the logging of a child process, whose parent passes each event to `logForwardedEvent()`. */
export function forwardLogEvents(lowestLevel: LogLevel, send: (event: ForwardedLogEvent) => void): void {
  routeEventsTo(({ category, level, rawMessage, properties }) => {
    send({ category, level: level === "trace" ? "debug" : level, message: String(rawMessage), fields: properties });
  }, lowestLevel);
  logDestructionTo(logger("data").log);
}

/** Replaces LogTape's configuration, so that events of at least `lowestLevel` reach `sink`. */
function routeEventsTo(sink: (record: LogRecord) => void, lowestLevel: LogLevel): void {
  configureSync({
    reset: true,
    sinks: { lines: sink },
    loggers: [
      { category: ROOT_CATEGORY, sinks: ["lines"], lowestLevel },
      // Only `[log] audit` controls audit lines. The log level must not, because a caller with the permission
      // `operate` can change it.
      { category: [ROOT_CATEGORY, "audit"], sinks: ["lines"], parentSinks: "override", lowestLevel: "info" },
      // LogTape's own messages, for example about a sink that threw.
      { category: ["logtape", "meta"], sinks: ["lines"], lowestLevel: "warning" },
    ],
  });
}

/** Builds the warning that takes the place of lines which the writer had to drop. */
function lostLinesRecord(count: number): LogRecord {
  return {
    category: [ROOT_CATEGORY, "logging"],
    level: "warning",
    message: [],
    rawMessage: "Dropped log lines because the output was too slow",
    timestamp: Date.now(),
    properties: { code: "log_lines_dropped", count },
  };
}

/** Keeps an event on one line, and neutralizes terminal escape sequences. */
function escapeUnprintable(text: string): string {
  return text.replace(UNPRINTABLE, (char) => SHORT_ESCAPES.get(char) ?? char.split("").map(escapeCodeUnit).join(""));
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
  const isBare = typeof value === "string" && UNQUOTED_VALUE.test(value) && escapeUnprintable(value) === value;
  return isBare ? value : JSON.stringify(value);
}

/** An event's message and fields, on one line and without secrets. */
function bodyOf(record: LogRecord): string {
  const fields = fieldsOf(record, "text").map(([key, value]) => ` ${textValue(key)}=${textValue(value)}`);
  return escapeUnprintable(messageText(record) + fields.join(""));
}

/** Formats an event as `TIME LEVEL NODE CATEGORY: MESSAGE code=CODE key=value`. */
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
