import { getLogger, type Logger as LogTapeLogger } from "@logtape/logtape";

/** The parent of all pgraft categories. */
export const ROOT_CATEGORY = "pgraft";

/** The severity of an event, in ascending order. */
export type LogLevel = "debug" | "info" | "warning" | "error" | "fatal";

/**
 * The fields of an event: `term`, `peer`, `error`, …. Values are redacted if the name suggests a secret.
 */
type LogFields = Readonly<Record<string, unknown>>;

/** Logs events as a constant message with fields for the variable parts. */
interface Logger {
  /** Detail for debugging. */
  debug(message: string, fields?: LogFields): void;
  /** A normal event of interest to operators. */
  info(message: string, fields?: LogFields): void;
  /** A condition that may need an operator. */
  warning(message: string, fields?: LogFields): void;
  /** A failure. */
  error(message: string, fields?: LogFields): void;
  /** A failure that stops the node. */
  fatal(message: string, fields?: LogFields): void;
  /** Whether a level is logged. Use it to avoid computing fields. */
  isEnabled(level: LogLevel): boolean;
  /** Makes a logger whose events all have these fields. */
  with(fields: LogFields): Logger;
}

function wrap(inner: LogTapeLogger): Logger {
  return {
    debug: (message, fields = {}) => inner.debug(message, fields),
    info: (message, fields = {}) => inner.info(message, fields),
    warning: (message, fields = {}) => inner.warning(message, fields),
    error: (message, fields = {}) => inner.error(message, fields),
    fatal: (message, fields = {}) => inner.fatal(message, fields),
    isEnabled: (level) => inner.isEnabledFor(level),
    with: (fields) => wrap(inner.with(fields)),
  };
}

/**
 * Creates a logger. Its events are discarded until {@linkcode configureLogging} is called.
 *
 * @param category The component, from general to specific: `raft`, or `["raft", "peers"]`.
 * @returns The logger.
 *
 * @example Usage
 * ```ts
 * import { logger } from "./logger.ts";
 *
 * const log = logger("raft").with({ peer: 2 });
 * log.info("A peer has connected", { term: 3 });
 * ```
 */
export function logger(category: string | readonly string[]): Logger {
  const parts = typeof category === "string" ? [category] : category;
  return wrap(getLogger([ROOT_CATEGORY, ...parts]));
}

/** The log level of a process: the configured one, unless it is temporarily overridden. */
export interface LogLevelControl {
  /** The level in force. */
  current(): LogLevel;
  /** The level of the configuration. */
  configured(): LogLevel;
  /** Sets the configured level. */
  configure(level: LogLevel): void;
  /** Overrides the level until the process ends; null returns to the configured level. */
  override(level: LogLevel | null): void;
}

/**
 * Creates the log level control.
 *
 * @param first The configured level, which is in force already.
 * @param apply Puts a new level into effect.
 * @returns The control.
 *
 * @example Usage
 * ```ts
 * import { createLogLevelControl } from "./logger.ts";
 *
 * const control = createLogLevelControl("info", () => {});
 * control.override("debug");
 * control.configure("warning");
 * if (control.current() !== "debug") throw new Error("It stays until it is taken back");
 * control.override(null);
 * if (control.current() !== "warning") throw new Error("The configuration counts again");
 * ```
 */
export function createLogLevelControl(
  first: LogLevel,
  apply: (level: LogLevel) => void,
): LogLevelControl {
  let configured = first;
  let wanted: LogLevel | null = null;
  let applied = first;
  const current = (): LogLevel => wanted ?? configured;
  const settle = (): void => {
    if (current() === applied) return;
    applied = current();
    apply(applied);
  };
  return {
    current,
    configured: () => configured,
    configure(level): void {
      configured = level;
      settle();
    },
    override(level): void {
      wanted = level;
      settle();
    },
  };
}
