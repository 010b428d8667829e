/**
 * Makes arbitrary values safe to log: it redacts what looks like a secret, by field name and by pattern, and bounds
 * size and depth.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";

/** The replacement for a secret. */
export const REDACTED = "[redacted]";
/** `postgres://user:SECRET@host`. */
const SECRET_IN_URL = /([a-z][a-z0-9+.-]{0,30}:\/\/[^\s:/@]{0,200}:)[^\s@/]+@/gi;
/** `Bearer SECRET`, `Basic SECRET`. A word under 16 characters is taken for prose. */
const SECRET_IN_HEADER = /\b(Bearer|Basic)\s+[A-Za-z0-9._~+/=-]{16,}/gi;

/**
 * `password=SECRET`, `"token":"SECRET"`, as in connection strings and bodies. The first group is the name with its
 * separator. The second is the value: single-quoted, double-quoted or bare. The closing quote is optional, because the
 * text may have been truncated.
 */
const SECRET_IN_ASSIGNMENT =
  /((?:secret|token|password|passwd|passphrase|apikey)(?:\s*=\s*|\\*["']\s*:\s*\\*))('(?:[^'\\]|\\.)*'?|"(?:[^"\\]|\\.)*"?|[^\s,;&"'}]+)/gi;

/** The maximum nesting depth that is logged. */
const MAX_LOG_DEPTH = 5;
/** How many values one event shows, over all depths. */
export const MAX_LOG_VALUES = 300;
/** How much of one text an event shows. */
export const MAX_LOG_TEXT_CHARS = 8192;

/** Substrings that mark a field name as secret, without word separators. */
const SECRET_NAMES: readonly string[] = [
  "secret",
  "token",
  "password",
  "passwd",
  "passphrase",
  "pwd",
  "credential",
  "authorization",
  "cookie",
  "privatekey",
  "apikey",
  "hmac",
  "verifier",
];

/** Whether a field name, such as `api_token` or `userPassword`, suggests a secret. */
export function isSecretName(name: string): boolean {
  const letters = name.toLowerCase().replace(/[^a-z0-9]/g, "");
  return SECRET_NAMES.some((part) => letters.includes(part));
}

/** Redacts secrets in well-known patterns. This is a last defense: callers must still not log secrets. */
export function redactText(text: string): string {
  return text
    .replace(SECRET_IN_URL, `$1${REDACTED}@`)
    .replace(SECRET_IN_ASSIGNMENT, `$1${REDACTED}`)
    .replace(SECRET_IN_HEADER, `$1 ${REDACTED}`);
}

/** A value that can be written as JSON, without secrets. */
export type LogValue = null | boolean | number | string | readonly LogValue[] | { readonly [name: string]: LogValue };

/** Makes a text safe to log: truncates it and redacts its secrets. */
export function sanitizeLogText(text: string): string {
  const excess = text.length - MAX_LOG_TEXT_CHARS;
  // Cut first: the search for secrets must not take long for a long text.
  const sanitized = redactText(excess > 0 ? text.slice(0, MAX_LOG_TEXT_CHARS) : text);
  return excess > 0 ? `${sanitized} (${excess} more)` : sanitized;
}

function errorHead(error: Error, stacks: boolean): string {
  const head = `${error.name}: ${error.message}`;
  return stacks ? error.stack ?? head : head;
}

/** Formats an error and its chain of causes on one line. */
function errorText(error: Error, stacks: boolean): string {
  let text = errorHead(error, stacks);
  let cause = error.cause;
  for (let depth = 1; depth < MAX_LOG_DEPTH && cause instanceof Error; depth++) {
    text += `; caused by ${errorHead(cause, stacks)}`;
    cause = cause.cause;
  }
  // An `Error` that remains is beyond the depth limit. A cause of any other type ends the chain, and is shown.
  return cause === undefined || cause instanceof Error ? text : `${text}; caused by ${messageOf(cause)}`;
}

/**
 * Makes fields safe to log: bounded in size, without cycles, and with secrets redacted. Undefined values are omitted.
 *
 * @param options Whether an error becomes one string or an object, and whether it includes its stack trace.
 */
export function sanitizeLogFields(
  fields: Readonly<Record<string, unknown>>,
  options: SanitizeOptions,
): [name: string, value: LogValue][] {
  return Object.entries(new FieldSanitizer(options).sanitizeEntries(Object.entries(fields)));
}

interface SanitizeOptions {
  readonly errors: "text" | "object";
  readonly stacks: boolean;
}

/** One depth-first traversal of an event's fields. All of them share one budget of values. */
class FieldSanitizer {
  /** The objects that enclose the current value, to detect cycles and to limit the depth. */
  readonly #ancestors: object[] = [];
  #valuesLeft = MAX_LOG_VALUES;

  constructor(private readonly options: SanitizeOptions) {}

  sanitizeEntries(entries: Iterable<readonly [unknown, unknown]>): Record<string, LogValue> {
    const sanitized: [string, LogValue][] = [];
    for (const [key, value] of entries) {
      if (value === undefined) continue;
      if (this.#valuesLeft <= 0) {
        sanitized.push(["more", "[cut]"]);
        break;
      }
      const name = String(key);
      sanitized.push([sanitizeLogText(name), this.#sanitizeValue(isSecretName(name) ? REDACTED : value)]);
    }
    return Object.fromEntries(sanitized);
  }

  #sanitizeObject(value: object): LogValue {
    if (ArrayBuffer.isView(value) || value instanceof ArrayBuffer) return `[${value.byteLength} bytes]`;
    if (value instanceof Date) return String(value.toJSON());
    if (value instanceof URL) return sanitizeLogText(value.href);
    if (value instanceof Error) return this.#sanitizeError(value);
    if (Array.isArray(value) || value instanceof Set) return this.#sanitizeItems(value);
    return this.sanitizeEntries(value instanceof Map ? value : Object.entries(value));
  }

  #sanitizeError(error: Error): LogValue {
    const { errors, stacks } = this.options;
    if (errors === "text") return sanitizeLogText(errorText(error, stacks));
    const { name, message, stack, cause } = error;
    const code = "code" in error ? error.code : undefined;
    return this.sanitizeEntries(Object.entries({ name, message, code, cause, stack: stacks ? stack : undefined }));
  }

  #sanitizeItems(items: Iterable<unknown>): LogValue {
    const sanitized: LogValue[] = [];
    for (const item of items) {
      if (this.#valuesLeft <= 0) return [...sanitized, "[cut]"];
      sanitized.push(this.#sanitizeValue(item));
    }
    return sanitized;
  }

  #sanitizeValue(value: unknown): LogValue {
    this.#valuesLeft -= 1;
    if (typeof value === "number" && Number.isFinite(value)) return value;
    if (typeof value === "boolean" || value === null) return value;
    if (typeof value === "function") return "[function]";
    if (typeof value !== "object") return sanitizeLogText(String(value));
    if (this.#ancestors.includes(value)) return "[circular]";
    if (this.#ancestors.length >= MAX_LOG_DEPTH) return "[deep]";
    this.#ancestors.push(value);
    try {
      return this.#sanitizeObject(value);
    } catch {
      // A getter or a proxy can throw anything. The event matters more than this value.
      return "[unreadable]";
    } finally {
      this.#ancestors.pop();
    }
  }
}
