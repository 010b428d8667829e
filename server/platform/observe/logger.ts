/**
 * The logging interface for all server code. Where the lines go is configured once per process, by logging.ts.
 *
 * @module
 */
import { getLogger } from "@logtape/logtape";
import { type EventLog, type LogCode, type LogFields, messageOf } from "../../../base/mod.ts";

/** The parent of all pgraft categories. */
export const ROOT_CATEGORY = "pgraft";

/** The severity of an event, in ascending order. */
export type LogLevel = "debug" | "info" | "warning" | "error" | "fatal";

type LogMethod = (code: LogCode, message: string, fields?: LogFields) => void;

/** Writes the events of one component. Every event at `info` or above has a code. */
export interface Logger {
  readonly debug: (message: string, fields?: LogFields) => void;
  readonly info: LogMethod;
  readonly warning: LogMethod;
  readonly error: LogMethod;
  readonly fatal: LogMethod;
  /** Takes the level as an argument. Pass it to code that logs through a callback. */
  readonly log: EventLog<LogLevel>;
}

/**
 * Creates a logger. Its events are discarded until logging is configured. An event is a message with fields, whose
 * values are redacted if the name suggests a secret.
 *
 * @param category The component, from general to specific: `raft`, or `["raft", "peers"]`.
 */
export function logger(category: string | readonly string[]): Logger {
  const target = getLogger([ROOT_CATEGORY, category].flat());
  // Fields are written in order, so the code comes first.
  const log: Logger["log"] = (level, code, message, fields) => target[level](message, Object.assign({ code }, fields));
  return {
    debug: (message, fields) => target.debug(message, fields),
    info: (...event) => log("info", ...event),
    warning: (...event) => log("warning", ...event),
    error: (...event) => log("error", ...event),
    fatal: (...event) => log("fatal", ...event),
    log,
  };
}

/** Returns a rejection handler for a failure that needs no attention, because the work is retried or optional. */
export function logAtDebug(message: string): (error: unknown) => void {
  return (error) => logger("node").debug(message, { reason: messageOf(error) });
}

/** An event that a child process has logged. */
export interface ForwardedLogEvent {
  readonly category: readonly string[];
  readonly level: LogLevel;
  readonly message: string;
  readonly fields: Record<string, unknown>;
}

/** Writes a child process's event to this process's log. */
export function logForwardedEvent({ category, level, message, fields }: ForwardedLogEvent): void {
  getLogger(category)[level](message, fields);
}

/** The level from which a child process should forward its events. */
export function lowestLogLevel(): LogLevel {
  return getLogger(ROOT_CATEGORY).isEnabledFor("debug") ? "debug" : "info";
}

/** The log level of a process: the configured one, unless it is temporarily overridden. */
export class LogLevelControl {
  #configured: LogLevel;
  #override: LogLevel | null = null;

  /** `apply` is called whenever the effective level changes, but not for the initial one. */
  constructor(configured: LogLevel, private readonly apply: (level: LogLevel) => void) {
    this.#configured = configured;
  }

  current(): LogLevel {
    return this.#override ?? this.#configured;
  }

  configured(): LogLevel {
    return this.#configured;
  }

  /** Records the level from the configuration. An active override keeps precedence. */
  configure(level: LogLevel): void {
    this.#set(level, this.#override);
  }

  /** Overrides the configured level until the process ends. Null removes the override. */
  override(level: LogLevel | null): void {
    this.#set(this.#configured, level);
  }

  #set(configured: LogLevel, override: LogLevel | null): void {
    const before = this.current();
    this.#configured = configured;
    this.#override = override;
    if (this.current() !== before) this.apply(this.current());
  }
}
