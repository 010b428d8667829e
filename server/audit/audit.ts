import { logger } from "../logging/mod.ts";
import { summaryOf } from "./summary.ts";

/**
 * Which changing calls are written down: none, those that change the cluster, its nodes or its
 * configuration, or those of keys and entries as well, which may come by thousands a second.
 */
export type AuditMode = "off" | "control" | "all";

/** What a call changes. */
export type AuditKind = "control" | "data";

/** Who made a call, by what let it in. */
export type Caller =
  /** The token of this name. */
  | `token ${string}`
  /** Whom the node's own socket let in. */
  | "local operator"
  /** A program on this machine, where those are trusted. */
  | "loopback"
  /** A function of the extension, which has checked its caller's rights in PostgreSQL. */
  | "sql function"
  /** The role `pgraft_admin` of the bridge's own listener. */
  | "sql admin"
  /** The role `pgraft_monitor` of it. */
  | "sql monitor"
  /** It was turned away. */
  | "nobody";

/** A changing call that has been answered. */
export interface AuditedCall {
  readonly kind: AuditKind;
  readonly caller: Caller;
  /** The address that it came from, or the path of a socket. */
  readonly from: string;
  /** What was asked: method and path, or the name of a function. */
  readonly call: string;
  /** What came with it. */
  readonly request: unknown;
  /** What it came to: `done`, or the code of the problem. */
  readonly outcome: string;
  readonly tookMs: number;
  /**
   * The request's id.
   *
   * @default {null}
   */
  readonly requestId?: string | null;
}

/** Writes changing calls down. */
export interface Audit {
  /** Whether calls of a kind are written down when they are let in; those turned away always are. */
  wants(kind: AuditKind): boolean;
  tell(call: AuditedCall): void;
}

/** What those are told who were not let in. */
const TURNED_AWAY: ReadonlySet<string> = new Set([
  "unauthorized",
  "forbidden",
  "unsupported_media_type",
  "42501",
]);

/** How many calls without a valid token are logged in a second: anybody can make them. */
const MAX_ANONYMOUS_PER_S = 10;
/** How much of such a call's method and path is logged. */
const MAX_ANONYMOUS_CHARS = 200;

const LOG = logger("audit");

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

/**
 * Makes what writes changing calls into the node's log, each on a line of the category `audit`.
 *
 * @param mode Which.
 * @param nowMs The time.
 */
export function createAudit(
  mode: AuditMode,
  nowMs: () => number = () => performance.now(),
): Audit {
  const limit = createLimit(nowMs);
  const wants = (kind: AuditKind): boolean =>
    mode === "all" || (mode === "control" && kind === "control");
  return {
    wants,
    tell(entry): void {
      const isRefused = TURNED_AWAY.has(entry.outcome);
      if (mode === "off" || !(wants(entry.kind) || isRefused)) return;
      const { caller, from, call, outcome, tookMs, requestId = null } = entry;
      const isAnonymous = caller === "nobody";
      const notLogged = isAnonymous ? limit() : 0;
      if (notLogged === null) return;
      const request = summaryOf(entry.request);
      LOG[isRefused ? "warning" : "info"]("A changing call was answered", {
        caller,
        from,
        call: isAnonymous ? call.slice(0, MAX_ANONYMOUS_CHARS) : call,
        ...(request === null ? {} : { request }),
        outcome,
        ms: Number(tookMs.toFixed(3)),
        ...(requestId === null ? {} : { requestId }),
        ...(notLogged === 0 ? {} : { notLogged }),
      });
    },
  };
}
