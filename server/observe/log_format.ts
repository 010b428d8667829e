import type { LogRecord } from "@logtape/logtape";
import {
  type LogValue,
  sanitizeLogFields,
  sanitizeLogText,
} from "./log_values.ts";

/** The node that writes the log. */
export interface LoggingNode {
  readonly id: number;
  readonly name: string;
}

/** Formats an event as one line, without the newline. */
export type LogFormatter = (record: LogRecord) => string;

/** Control, invisible and bidirectional characters, line and paragraph separators, and lone surrogates. */
const UNPRINTABLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]/gu;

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

/** A text value that needs no quotes. */
const BARE = /^[^\s"'=\\{}[\],]+$/;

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
export function formatLogCategory({ category }: LogRecord): string {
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
export function createTextFormatter(node: LoggingNode): LogFormatter {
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
export function formatLogBody(record: LogRecord): string {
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
export function createJsonFormatter(node: LoggingNode): LogFormatter {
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
