import {
  configureSync,
  getConfig,
  type LogRecord,
  resetSync,
} from "@logtape/logtape";
import { type Clock, systemClock } from "../../base/mod.ts";
import {
  createLineWriter,
  type LineWriter,
  type LogDestination,
} from "./line_writer.ts";
import {
  createJsonFormatter,
  createTextFormatter,
  formatLogBody,
  formatLogCategory,
  type LogFormatter,
  type LoggingNode,
} from "./log_format.ts";
import { type LogLevel, ROOT_CATEGORY } from "./logger.ts";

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

/** How many events are remembered. */
const MAX_RECENT = 1000;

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
 * import { configureLogging } from "./configure_logging.ts";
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
