/**
 * The audit trail: who changed what, who read something secret, and who was denied.
 *
 * The node's log is the complete record. Recent calls are also kept in memory for the API, and recent changes in a
 * file, so that they survive a restart.
 *
 * @module
 */
import { messageOf, present, writePrivateFile } from "../../../base/mod.ts";
import { logger } from "../observe/logger.ts";
import { summarizeRequest } from "./audit_summary.ts";
import { AuditThrottle } from "./audit_throttle.ts";
import type { AuditCaller } from "./permissions.ts";
import { MAX_AUDIT_ENTRIES } from "./schemas.ts";

/** The length to which a retained call's path and summary are truncated. */
const MAX_ENTRY_CHARS = 500;
/** How much of an unauthenticated call's method and path is logged. */
const MAX_ANONYMOUS_CHARS = 200;

/** The recent changes, in the node's directory. */
export const AUDIT_FILE = "audit.json";

const LOG = logger("audit");

/**
 * Which mutating calls are logged: none; changes to the cluster, its nodes or its configuration; or also writes of keys
 * and entries, which may arrive by the thousand per second.
 */
export type AuditMode = "off" | "control" | "all";

/** Whether a call changes the cluster, changes its data, or reads what may be secret. */
type AuditKind = "control" | "data" | "read";

/** A completed call, over HTTP or SQL. */
export interface AuditedCall {
  readonly kind: AuditKind;
  readonly caller: AuditCaller;
  /** The client's address, or a socket path. */
  readonly from: string;
  /** The method and path, or the name of an SQL function. */
  readonly call: string;
  /** The route's path pattern, by which similar calls are grouped. */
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

/** A call as it was logged. */
export interface AuditEntry extends Pick<AuditedCall, "caller" | "from" | "call" | "outcome"> {
  /** Unix milliseconds. */
  readonly atMs: number;
  /** The request without its secrets. */
  readonly summary: string;
}

/** The outcomes that mean access was denied. 42501 is PostgreSQL's `insufficient_privilege`. */
const DENIED_OUTCOMES: ReadonlySet<string> = new Set(["unauthorized", "forbidden", "42501"]);

/**
 * Recent calls. When full, it evicts from the most frequent kind of call, so that a flood can't push other calls out.
 */
class RecentCalls {
  readonly entries: AuditEntry[] = [];
  /** The same objects as in `entries`, oldest first, by kind of call. No group is empty. */
  readonly #groups = new Map<string, AuditEntry[]>();

  add(group: string, entry: AuditEntry): void {
    this.entries.push(entry);
    const similar = this.#groups.get(group) ?? [];
    similar.push(entry);
    this.#groups.set(group, similar);
    if (this.entries.length <= MAX_AUDIT_ENTRIES) return;

    const largest = this.#groups.entries()
      .map(([key, calls]) => ({ key, calls }))
      .reduce((a, b) => b.calls.length > a.calls.length ? b : a);
    const oldest = present(largest.calls.shift(), "the oldest call of a group");
    this.entries.splice(this.entries.indexOf(oldest), 1);
    if (largest.calls.length === 0) this.#groups.delete(largest.key);
  }
}

/** The side of the audit trail that callers write to. */
export type AuditLog = Pick<AuditTrail, "isEnabled" | "record">;

/** Writes one line per call to the node's log in the category `audit`, and remembers the last calls. */
export class AuditTrail {
  readonly #recent = new RecentCalls();
  readonly #changes = new RecentCalls();
  readonly #throttle = new AuditThrottle();
  /** Null until `persistChangesTo()` has read it. */
  #file: string | null = null;
  #isSaveQueued = false;
  #saving = Promise.resolve();

  constructor(
    private readonly mode: AuditMode,
    private readonly nowMs: () => number = (): number => performance.now(),
  ) {}

  /** Whether authorized calls of a kind are logged. Denied calls are logged unless the mode is "off". */
  isEnabled(kind: AuditKind): boolean {
    return this.mode === "all" || (this.mode === "control" && kind !== "data");
  }

  /** The logged calls other than writes of keys or entries, oldest first. */
  recent(): readonly AuditEntry[] {
    return this.#recent.entries;
  }

  /** The control changes and denied calls of authenticated callers, oldest first. Dry runs are left out. */
  changes(): readonly AuditEntry[] {
    return this.#changes.entries;
  }

  /** Reads the changes of earlier runs from a file, and keeps that up to date. The log has them all in any case. */
  async persistChangesTo(file: string): Promise<void> {
    try {
      const earlier: AuditEntry[] = JSON.parse(await Deno.readTextFile(file));
      for (const entry of earlier) this.#changes.add(`${entry.caller} ${entry.outcome}`, entry);
    } catch (error) {
      // The file does not exist at the first start. A damaged one is overwritten at the next change.
      LOG.debug("Could not read the saved audit entries", { reason: messageOf(error) });
    }
    this.#file = file;
  }

  /** Resolves when the pending writes of the file have ended. A failed write is only logged. */
  saved(): Promise<void> {
    return this.#saving;
  }

  /** Schedules a write of the file. Changes that arrive before it starts share that write. */
  #queueSave(): void {
    const file = this.#file;
    if (file === null || this.#isSaveQueued) return;
    this.#isSaveQueued = true;
    this.#saving = this.#saving.then(() => {
      this.#isSaveQueued = false;
      return writePrivateFile(file, JSON.stringify(this.#changes.entries));
    }).catch((error) => LOG.debug("Could not save the audit entries", { reason: messageOf(error) }));
  }

  /** Decides whether to log a call. The throttles come last, because consulting them counts the call. */
  #admit({ kind, caller, from, route, outcome }: AuditedCall): boolean {
    if (this.mode === "off") return false;

    // A denied call is logged whatever its kind, and even if it is repeated.
    if (!DENIED_OUTCOMES.has(outcome)) {
      if (!this.isEnabled(kind)) return false;
      // A client that polls would otherwise fill the log with identical reads.
      if (kind === "read" && this.#throttle.isRepeatedRead(`${caller} ${from} ${route}`, this.nowMs())) return false;
    }

    // Anybody can send unauthenticated calls, so their log lines are rate-limited.
    if (caller === "nobody") return this.#throttle.admitAnonymous(this.nowMs());
    return true;
  }

  /** Logs a call, unless the audit mode, deduplication or the rate limit excludes it. */
  record(entry: AuditedCall): void {
    if (!this.#admit(entry)) return;

    const { kind, caller, from, call, outcome, isDryRun } = entry;
    const isDenied = DENIED_OUTCOMES.has(outcome);
    const isAnonymous = caller === "nobody";
    const notLogged = isAnonymous ? this.#throttle.takeSkippedCount() : 0;

    const request = summarizeRequest(entry.request);
    if (kind !== "data") this.#retain(entry, request ?? "");

    // The log omits fields that are undefined.
    LOG.log(
      isDenied ? "warning" : "info",
      kind === "read" ? "audit_read" : "audit_write",
      kind === "read" ? "Read request" : "Write request",
      {
        caller,
        from,
        call: isAnonymous ? call.slice(0, MAX_ANONYMOUS_CHARS) : call,
        request: request ?? undefined,
        dry_run: isDryRun || undefined,
        outcome,
        duration_ms: Number(entry.tookMs.toFixed(3)),
        request_id: entry.requestId ?? undefined,
        suppressed: notLogged || undefined,
      },
    );
  }

  /** Keeps a call for `recent()` and, if it qualifies, for `changes()` and the file. */
  #retain({ kind, caller, from, call, route, outcome, isDryRun }: AuditedCall, summary: string): void {
    const entry = {
      atMs: Date.now(),
      caller,
      from,
      call: call.slice(0, MAX_ENTRY_CHARS),
      outcome,
      summary: summary.slice(0, MAX_ENTRY_CHARS),
    };

    const [method] = call.split(" ");
    const group = [caller, method, route, outcome, isDryRun].join(" ");
    this.#recent.add(group, entry);

    if (caller === "nobody" || isDryRun) return;
    if (kind === "control" || DENIED_OUTCOMES.has(outcome)) {
      this.#changes.add(group, entry);
      this.#queueSave();
    }
  }
}
