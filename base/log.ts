/**
 * The shape of a log event, for code that receives its log as a callback.
 *
 * @module
 */

/** Identifies a kind of event, in snake_case. Operators alert on it, so it stays the same when the message changes. */
export type LogCode = Lowercase<string>;

/** The variable details of an event. Names are in snake_case and include the unit. Undefined values are omitted. */
export type LogFields = Readonly<Record<string, unknown>> & { readonly code?: never };

/** Writes one event. */
export type EventLog<Level> = (level: Level, code: LogCode, message: string, fields?: LogFields) => void;

/** Formats an event for a command's output: `Moving the WAL directory (destination: /wal)`. */
export function describeLogEvent(message: string, fields: LogFields = {}): string {
  const details = Object.entries(fields).filter(([, value]) => value !== undefined)
    .map(([name, value]) => `${name}: ${value}`);
  return details.length === 0 ? message : `${message} (${details.join(", ")})`;
}

/** Returns a log that passes each event to `print` as plain text. */
export function plainTextLog(print: (text: string) => void): EventLog<string> {
  return (_level, _code, message, fields) => print(describeLogEvent(message, fields));
}
