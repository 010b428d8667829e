import { messageOf } from "../../../base/mod.ts";

/** The replacement for a secret. */
export const REDACTED = "[redacted]";
/** `postgres://user:SECRET@host`. */
const IN_ADDRESS = /([a-z][a-z0-9+.-]{0,30}:\/\/[^\s:/@]{0,200}:)[^\s@/]+@/gi;
/** `Bearer SECRET`, `Basic SECRET`. A word under 16 characters is taken for prose. */
const IN_HEADER = /\b(Bearer|Basic)\s+[A-Za-z0-9._~+/=-]{16,}/gi;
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

/** `password=SECRET`, `"token":"SECRET"`, as in connection strings and bodies. */
const IN_PAIR =
  /((?:secret|token|password|passwd|passphrase|apikey)(?:\s*=\s*|\\*["']\s*:\s*\\*))('(?:[^'\\]|\\.)*'?|"(?:[^"\\]|\\.)*"?|[^\s,;&"'}]+)/gi;

/**
 * Checks whether a field name suggests a secret.
 *
 * @param name A field's name, such as `token`, `api_token` or `userPassword`.
 * @returns Whether its value must not be shown.
 */
export function isSecretName(name: string): boolean {
  const letters = name.toLowerCase().replace(/[^a-z0-9]/g, "");
  return SECRET_NAMES.some((part) => letters.includes(part));
}

/**
 * Redacts secrets in well-known patterns. This is a last defense: callers must still not log secrets.
 *
 * @param text Any text.
 * @returns The redacted text.
 */
export function redactText(text: string): string {
  return text.replace(IN_ADDRESS, `$1${REDACTED}@`)
    .replace(IN_PAIR, `$1${REDACTED}`)
    .replace(IN_HEADER, `$1 ${REDACTED}`);
}

/** A value that can be written as JSON, without secrets. */
export type LogValue =
  | null
  | boolean
  | number
  | string
  | readonly LogValue[]
  | { readonly [name: string]: LogValue };

/** How errors are shown. */
interface SanitizeOptions {
  /** Whether an error becomes one string or an object. */
  readonly errors: "text" | "object";
  /** Whether errors include their stack traces. */
  readonly stacks: boolean;
}

interface Walk extends SanitizeOptions {
  /** How many more values may be shown. */
  left: number;
  /** The enclosing objects, for cycle detection. */
  readonly ancestors: object[];
}

/**
 * Truncates a text and redacts its secrets.
 *
 * @param text Any text.
 * @returns The text that is safe to log.
 */
export function sanitizeLogText(text: string): string {
  const more = text.length - MAX_LOG_TEXT_CHARS;
  // Cut first: the search for secrets must not take long for a long text.
  const shown = redactText(more > 0 ? text.slice(0, MAX_LOG_TEXT_CHARS) : text);
  return more > 0 ? `${shown} (${more} more)` : shown;
}

function sanitizeNumber(value: number): LogValue {
  return Number.isFinite(value) ? value : String(value);
}

function errorHead(error: Error, stacks: boolean): string {
  const head = `${error.name}: ${error.message}`;
  return stacks ? error.stack ?? head : head;
}

function errorText(error: Error, stacks: boolean): string {
  let text = errorHead(error, stacks);
  let cause = error.cause;
  for (
    let depth = 1;
    depth < MAX_LOG_DEPTH && cause instanceof Error;
    depth++
  ) {
    text += `; caused by ${errorHead(cause, stacks)}`;
    cause = cause.cause;
  }
  return cause === undefined || cause instanceof Error
    ? text
    : `${text}; caused by ${messageOf(cause)}`;
}

function sanitizeError(error: Error, walk: Walk): LogValue {
  if (walk.errors === "text") {
    return sanitizeLogText(errorText(error, walk.stacks));
  }
  const { name, message, stack, cause } = error;
  const code = "code" in error ? error.code : undefined;
  return sanitizeEntries(
    Object.entries({
      name,
      message,
      code,
      cause,
      stack: walk.stacks ? stack : undefined,
    }),
    walk,
  );
}

function sanitizeEntries(
  entries: Iterable<readonly [unknown, unknown]>,
  walk: Walk,
): LogValue {
  const shown: [string, LogValue][] = [];
  for (const [key, value] of entries) {
    if (value === undefined) continue;
    const name = String(key);
    if (walk.left <= 0) {
      shown.push(["more", "[cut]"]);
      break;
    }
    shown.push([
      sanitizeLogText(name),
      sanitizeValue(isSecretName(name) ? REDACTED : value, walk),
    ]);
  }
  return Object.fromEntries(shown);
}

function sanitizeList(values: Iterable<unknown>, walk: Walk): LogValue {
  const shown: LogValue[] = [];
  for (const value of values) {
    if (walk.left <= 0) {
      shown.push("[cut]");
      break;
    }
    shown.push(sanitizeValue(value, walk));
  }
  return shown;
}

function sanitizeContents(value: object, walk: Walk): LogValue {
  if (ArrayBuffer.isView(value) || value instanceof ArrayBuffer) {
    return `[${value.byteLength} bytes]`;
  }
  if (value instanceof Date) return String(value.toJSON());
  if (value instanceof URL) return sanitizeLogText(value.href);
  if (value instanceof Error) return sanitizeError(value, walk);
  if (value instanceof Map) return sanitizeEntries(value, walk);
  if (Array.isArray(value) || value instanceof Set) {
    return sanitizeList(value, walk);
  }
  return sanitizeEntries(Object.entries(value), walk);
}

function sanitizeReference(value: object, walk: Walk): LogValue {
  if (walk.ancestors.includes(value)) return "[circular]";
  if (walk.ancestors.length >= MAX_LOG_DEPTH) return "[deep]";
  walk.ancestors.push(value);
  try {
    return sanitizeContents(value, walk);
  } catch {
    // A getter threw; the event matters more than this value.
    return "[unreadable]";
  } finally {
    walk.ancestors.pop();
  }
}

function sanitizeValue(value: unknown, walk: Walk): LogValue {
  walk.left -= 1;
  if (typeof value === "string") return sanitizeLogText(value);
  if (typeof value === "number") return sanitizeNumber(value);
  if (typeof value === "boolean" || value === null) return value;
  if (typeof value === "object") return sanitizeReference(value, walk);
  if (typeof value === "function") return "[function]";
  return sanitizeLogText(String(value));
}

/**
 * Makes fields safe to log: bounded in size, without cycles, and with secrets redacted.
 *
 * @param fields The event's fields. Undefined values are omitted.
 * @param options How errors are shown.
 * @returns The fields.
 */
export function sanitizeLogFields(
  fields: Readonly<Record<string, unknown>>,
  options: SanitizeOptions,
): [name: string, value: LogValue][] {
  const walk: Walk = { ...options, left: MAX_LOG_VALUES, ancestors: [] };
  return Object.entries(sanitizeEntries(Object.entries(fields), walk) ?? {});
}
