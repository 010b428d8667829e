/**
 * Summarizes a request for the audit trail. Any string could be a secret, so values are shown by allowlist only.
 *
 * @module
 */

/** The longest text of a field. */
const MAX_TEXT_CHARS = 100;
/** The maximum number of fields listed. */
const MAX_FIELDS = 32;
/** Fields whose values describe a call and are not secret. */
const SAFE_FIELDS: ReadonlySet<string> = new Set([
  "mode",
  "name",
  "permission",
  "role",
  "raft_address",
  "author",
  "level",
  "kind",
  "database",
  "revision",
  "failover_priority",
  "peer",
  "address",
  "leader",
  "candidate",
  "member",
]);

/**
 * Summarizes a request without possible secrets. Numbers, booleans and a few safe text fields show their values; other
 * fields show only their names.
 *
 * @param request The body's text, or its fields.
 * @returns The summary, or null if there are no fields.
 *
 * @example Usage
 * ```ts
 * import { summarizeRequest } from "./audit_summary.ts";
 *
 * const summary = summarizeRequest('{"target":2,"parameters":{"primary_conninfo":"password=x"},"comment":"y"}');
 * if (summary !== "target=2 parameters=(primary_conninfo) comment") throw new Error(`It says ${summary}`);
 * ```
 */
export function summarizeRequest(request: unknown): string | null {
  const fields = typeof request === "string" ? parseJsonOrNull(request) : request;
  if (typeof fields !== "object" || fields === null) return null;
  const entries = Object.entries(fields);
  if (entries.length === 0) return null;

  const summary = entries.slice(0, MAX_FIELDS).map(([name, value]) => summarizeField(name, value)).join(" ");
  return entries.length > MAX_FIELDS ? `${summary} …` : summary;
}

function parseJsonOrNull(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch (error) {
    // A body that is not JSON has no fields to check against the allowlist, so none of it is shown.
    if (error instanceof SyntaxError) return null;
    throw error;
  }
}

function summarizeField(name: string, value: unknown): string {
  const shown = name.slice(0, MAX_TEXT_CHARS);
  switch (typeof value) {
    case "number":
    case "boolean":
      return `${shown}=${value}`;
    case "string":
      return SAFE_FIELDS.has(name) ? `${shown}=${value.slice(0, MAX_TEXT_CHARS)}` : shown;
    case "object": {
      if (value === null) return `${shown}=null`;
      if (Array.isArray(value)) return `${shown}[${value.length}]`;
      const names = Object.keys(value).slice(0, MAX_FIELDS);
      return `${shown}=(${names.map((key) => key.slice(0, MAX_TEXT_CHARS)).join(",")})`;
    }
    default:
      return shown;
  }
}
