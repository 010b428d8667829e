/** The longest text of a field. */
const MAX_TEXT = 100;
/** The maximum number of fields listed. */
const MAX_FIELDS = 32;
/** Fields whose values describe a call and are not secret. */
const SAFE_FIELDS: ReadonlySet<string> = new Set([
  "mode",
  "name",
  "right",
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
 * const said = summarizeRequest('{"target":2,"parameters":{"primary_conninfo":"password=x"},"comment":"y"}');
 * if (said !== "target=2 parameters=(primary_conninfo) comment") throw new Error(`It says ${said}`);
 * ```
 */
export function summarizeRequest(request: unknown): string | null {
  const fields = typeof request === "string" ? parsed(request) : request;
  if (typeof fields !== "object" || fields === null) return null;
  const entries = Object.entries(fields);
  if (entries.length === 0) return null;
  return entries.slice(0, MAX_FIELDS).map(([name, value]) => fieldText(name, value)).join(" ") +
    (entries.length > MAX_FIELDS ? " …" : "");
}

function parsed(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

function fieldText(name: string, value: unknown): string {
  const shown = name.slice(0, MAX_TEXT);
  switch (typeof value) {
    case "number":
    case "boolean":
      return `${shown}=${value}`;
    case "string":
      return SAFE_FIELDS.has(name) ? `${shown}=${value.slice(0, MAX_TEXT)}` : shown;
    case "object": {
      if (value === null) return `${shown}=null`;
      if (Array.isArray(value)) return `${shown}[${value.length}]`;
      const names = Object.keys(value).slice(0, MAX_FIELDS);
      return `${shown}=(${names.map((one) => one.slice(0, MAX_TEXT))})`;
    }
    default:
      return shown;
  }
}
