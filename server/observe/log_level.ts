import type { LogLevel } from "./logger.ts";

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
 * import { createLogLevelControl } from "./log_level.ts";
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
