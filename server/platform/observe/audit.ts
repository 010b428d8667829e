import type { AuditCaller } from "../http/problem.ts";
import { logger } from "./logger.ts";

/** How many calls an audit trail remembers. */
export const MAX_AUDIT_ENTRIES = 1000;
/** How much of a call's path and summary it remembers. */
const MAX_ENTRY_CHARS = 500;
/** How many calls without a valid token are logged in a second: anybody can make them. */
const MAX_ANONYMOUS_PER_S = 10;
/** How much of such a call's method and path is logged. */
const MAX_ANONYMOUS_CHARS = 200;

/** A read that is repeated, as when the page follows a log, is logged once in this time. */
const REPEATED_READ_MS = 60_000;

const LOG = logger("audit");
/** The longest text of a field. */
const MAX_TEXT = 100;
/** The maximum number of fields listed. */
const MAX_FIELDS = 32;

/**
 * Which mutating calls are logged: none; changes to the cluster, its nodes or its configuration; or also writes of
 * keys and entries, which may arrive by the thousand per second.
 */
export type AuditMode = "off" | "control" | "all";

/** Whether a call changes the cluster, changes its data, or reads what may be secret. */
export type AuditKind = "control" | "data" | "read";

/** A completed mutating call. */
export interface AuditedCall {
  readonly kind: AuditKind;
  readonly caller: AuditCaller;
  /** The client's address, or a socket path. */
  readonly from: string;
  /** The method and path, or the name of an SQL function. */
  readonly call: string;
  /** What similar calls have in common. @default {the call} */
  readonly route?: string;
  /** The body or the arguments. */
  readonly request: unknown;
  /**
   * Whether it only checked a change.
   *
   * @default {false}
   */
  readonly isDryRun?: boolean;
  /** `done`, or the error code. */
  readonly outcome: string;
  readonly tookMs: number;
  /**
   * The request's id.
   *
   * @default {null}
   */
  readonly requestId?: string | null;
}

/** Logs mutating calls. */
export interface AuditLog {
  /** Whether authorized calls of a kind are logged. Denied calls are logged unless the mode is "off". */
  isEnabled(kind: AuditKind): boolean;
  record(call: AuditedCall): void;
}

/** A call as it was logged. */
export interface AuditEntry
  extends Pick<AuditedCall, "caller" | "from" | "call" | "outcome"> {
  /** Milliseconds since 1970. */
  readonly atMs: number;
  /** The request without its secrets. */
  readonly summary: string;
}

/** An audit log that remembers its last calls. */
export interface AuditTrail extends AuditLog {
  /** The logged calls that were no writes of keys or entries, oldest first. */
  recent(): readonly AuditEntry[];
  /** The same without dry runs, plain reads, and calls that had no token. */
  changes(): readonly AuditEntry[];
}

/** The outcomes that mean access was denied. */
const DENIED_OUTCOMES: ReadonlySet<string> = new Set([
  "unauthorized",
  "forbidden",
  "unsupported_media_type",
  "42501",
]);

/** The function returns null for a line over the limit, else how many were over it since the last line. */
function createLimit(nowMs: () => number): () => number | null {
  let untilMs = -Infinity;
  let logged = 0;
  let skipped = 0;
  return () => {
    if (nowMs() >= untilMs) {
      untilMs = nowMs() + 1000;
      logged = 0;
    }
    if (logged === MAX_ANONYMOUS_PER_S) {
      skipped += 1;
      return null;
    }
    logged += 1;
    const before = skipped;
    skipped = 0;
    return before;
  };
}

/** Recent calls. The most frequent kind of call makes room, so no flood pushes another call out. */
class RecentCalls {
  readonly entries: AuditEntry[] = [];
  readonly #kinds = new Map<string, AuditEntry[]>();

  add(kind: string, entry: AuditEntry): void {
    this.entries.push(entry);
    const same = this.#kinds.get(kind) ?? [];
    same.push(entry);
    this.#kinds.set(kind, same);
    if (this.entries.length <= MAX_AUDIT_ENTRIES) return;
    const [most, calls] = [...this.#kinds].reduce((one, other) =>
      other[1].length > one[1].length ? other : one
    );
    this.entries.splice(this.entries.indexOf(calls.shift() ?? entry), 1);
    if (calls.length === 0) this.#kinds.delete(most);
  }
}

/**
 * Creates the audit log, which writes one line per call to the node's log in the category `audit`.
 *
 * @param mode Which calls are logged.
 * @param nowMs The time.
 */
export function createAuditLog(
  mode: AuditMode,
  nowMs: () => number = () => performance.now(),
): AuditTrail {
  const [entries, changes] = [new RecentCalls(), new RecentCalls()];
  const limit = createLimit(nowMs);
  let reads = { seen: new Set<string>(), untilMs: -Infinity };
  const isEnabled = (kind: AuditKind): boolean =>
    mode === "all" || (mode === "control" && kind !== "data");
  return {
    isEnabled,
    recent: () => entries.entries,
    changes: () => changes.entries,
    record(entry): void {
      const isRefused = DENIED_OUTCOMES.has(entry.outcome);
      if (mode === "off" || !(isEnabled(entry.kind) || isRefused)) return;
      const { caller, from, call, outcome, tookMs, requestId = null } = entry;
      if (entry.kind === "read" && !isRefused) {
        if (nowMs() >= reads.untilMs) {
          reads = { seen: new Set(), untilMs: nowMs() + REPEATED_READ_MS };
        }
        const read = `${caller} ${from} ${entry.route}`;
        if (reads.seen.has(read)) return;
        reads.seen.add(read);
      }
      const isAnonymous = caller === "nobody";
      const notLogged = isAnonymous ? limit() : 0;
      if (notLogged === null) return;
      const request = summarizeRequest(entry.request);
      if (entry.kind !== "data") {
        const kept = {
          atMs: Date.now(),
          caller,
          from,
          call: call.slice(0, MAX_ENTRY_CHARS),
          outcome,
          summary: request?.slice(0, MAX_ENTRY_CHARS) ?? "",
        };
        const kind = `${caller} ${
          call.split(" ")[0]
        } ${entry.route} ${outcome} ${entry.isDryRun}`;
        entries.add(kind, kept);
        if (
          !isAnonymous && !entry.isDryRun &&
          (entry.kind === "control" || isRefused)
        ) {
          changes.add(kind, kept);
        }
      }
      LOG[isRefused ? "warning" : "info"](
        entry.kind === "read"
          ? "A reading call was answered"
          : "A changing call was answered",
        {
          caller,
          from,
          call: isAnonymous ? call.slice(0, MAX_ANONYMOUS_CHARS) : call,
          ...(request === null ? {} : { request }),
          ...(entry.isDryRun ? { dryRun: true } : {}),
          outcome,
          ms: Number(tookMs.toFixed(3)),
          ...(requestId === null ? {} : { requestId }),
          ...(notLogged === 0 ? {} : { notLogged }),
        },
      );
    },
  };
}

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
  "ID",
  "TTL",
  "failover_priority",
  "peer",
  "address",
  "leader",
  "candidate",
  "member",
]);

/**
 * Summarizes a request without possible secrets. Numbers, booleans and a few safe text fields show their values;
 * other fields show only their names.
 *
 * @param request The body's text, or its fields.
 * @returns The summary, or null if there are no fields.
 *
 * @example Usage
 * ```ts
 * import { summarizeRequest } from "./audit.ts";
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
  return entries.slice(0, MAX_FIELDS).map(([name, value]) =>
    fieldText(name, value)
  ).join(" ") + (entries.length > MAX_FIELDS ? " …" : "");
}

function parsed(text: string): unknown {
  if (text === "") return null;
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
      return SAFE_FIELDS.has(name)
        ? `${shown}=${value.slice(0, MAX_TEXT)}`
        : shown;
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
