import { formatHostPort, type HostPort } from "../../../../base/mod.ts";
import type { Epoch, MemberId } from "../../../../pg/cluster/mod.ts";
import type { RouterReport } from "../../../../pg/policy/mod.ts";
import type { NodeConfig } from "../../../platform/config/node_config.ts";
import type { Routes } from "../route_table.ts";
import type { LoopQuestion, RouterJson, SessionAnswer } from "../../schemas.ts";
import type { CancelRequest } from "../wire/startup.ts";
import type { HbaCheckSettings } from "./hba_check.ts";
import type { RouterCertificates } from "../io/openssl.ts";
import type { PortKind, SharedMemory } from "./shared_state.ts";

/** A survey waits for a search of each database, and ends before `ctl` gives up. */
export const MAX_SURVEY_MS = 8000;

/** How long a planned stop may wait beyond `quiet_timeout` until so many idle sessions are inspected. */
export function inspectionBudgetMs(sessions: number): number {
  return Math.min(sessions * INSPECTION.eachMs, INSPECTION.maxMs);
}

/** The servers inspect for all routers at once. */
const INSPECTION = { eachMs: 250, maxMs: 200_000 };

/** `[router]`, without the settings that only decide the routing table. */
export type RouterSettings = Omit<
  NodeConfig["router"],
  "maxLagBytes" | "maxLogins" | "readOnlyFallback" | "readOnlyWithoutLeader"
>;

export interface LoopSettings extends Omit<RouterSettings, "readWrite" | "readOnly"> {
  /** The IP address of each port; null if it is disabled, or this loop does not listen. */
  readonly listen: Readonly<Record<PortKind, HostPort | null>>;
  readonly access: HbaCheckSettings;
}

/** A cancel request that a loop holds until it knows whether the backend on the primary waits for standbys. */
export interface HeldCancel {
  readonly kind: "held_cancel";
  readonly epoch: Epoch;
  readonly pid: number;
}

/** A query to a router about its sessions. */
export type SessionQuery =
  /** Whether those on the primary could move. */
  | { readonly kind: "survey" }
  /** The clients of some backends, which are given by {@linkcode backendKeysOf}. */
  | { readonly kind: "clients"; readonly backends: readonly string[] }
  /** Cancel the statement of the session that has this key. */
  | ({ readonly kind: "cancel" } & CancelRequest);

/** Joins the answers of several loops or routers. */
export function mergeSessionAnswers(parts: readonly SessionAnswer[]): SessionAnswer {
  return {
    survey: sumCounts(parts.flatMap(({ survey }) => survey), ({ text }) => text),
    clients: Object.assign({}, ...parts.map(({ clients }) => clients)),
    isTaken: parts.some(({ isTaken }) => isTaken),
    members: [...new Set(parts.flatMap(({ members }) => members))],
  };
}

/** Adds up the counts of the items that have the same key. */
export function sumCounts<T extends { readonly count: number }>(items: readonly T[], keyOf: (item: T) => string): T[] {
  return [...Map.groupBy(items, keyOf).values()].map((same) =>
    same.reduce((sum, { count }) => ({ ...sum, count: sum.count + count }))
  );
}

export function sumSessions(counts: RouterJson["sessions"]): RouterJson["sessions"] {
  return sumCounts(counts, ({ port, node, epoch }) => `${port} ${node} ${epoch}`);
}

/** The answer of a router without sessions. */
export const NO_SESSIONS: SessionAnswer = { survey: [], clients: {}, isTaken: false, members: [] };

/**
 * Identifies a backend by its process ID, and, for sessions where that is encrypted, by the router's end of its
 * connection.
 */
export function backendKeysOf(member: MemberId, pid: number, router: HostPort): [string, string] {
  return [`${member} ${pid}`, `${member} ${formatHostPort(router)}`];
}

/** A loop's progress towards a planned stop. */
export type StopProgress = Omit<RouterReport, "patienceMs">;

/** How long the routes may be trusted, by the machine's monotonic clock. */
export interface RouteLease {
  readonly untilMs: number;
  /** From this time on, a loop that uses the lease requests a renewal. */
  readonly renewMs: number;
}

export type CancelLookupResult = Pick<SessionAnswer, "isTaken" | "members">;

/** The first message to a router thread. */
export interface LoopStart {
  readonly settings: LoopSettings;
  /** Loop 0 listens. */
  readonly index: number;
  readonly memory: SharedMemory;
  /** The eventfds that count its commands, and the clients that are handed to it. */
  readonly wakeFd: number;
  readonly handFd: number;
}

/** What the main thread asks of all loops. Each replies with {@linkcode RouterJson} or a {@linkcode SessionAnswer}. */
export type LoopRequest = SessionQuery | { readonly kind: "stats" };

/** A command from the main thread to a router thread. */
export type ThreadCommand =
  /** The host names in the table are resolved. */
  | ({ readonly kind: "table" } & Routes)
  | ({ readonly kind: "lease" } & RouteLease)
  | { readonly kind: "settings"; readonly settings: RouterSettings }
  | { readonly kind: "drain"; readonly isDrained: boolean }
  /** The router is about to stop: from now on, sessions end between transactions. */
  | { readonly kind: "end_idle" }
  /** The certificates are new or have changed. */
  | { readonly kind: "certificates"; readonly files: RouterCertificates }
  | { readonly kind: "request"; readonly id: number; readonly request: LoopRequest }
  /** The answer to a question; null if it failed. */
  | { readonly kind: "answer"; readonly id: number; readonly answer: string | null }
  | { readonly kind: "stop" };

/**
 * The answer to a {@linkcode HeldCancel}. `at_once`: the backend was not waiting. `after_wait`: its wait for standbys
 * has ended. `over`: its epoch has ended.
 */
export type CancelVerdict = "at_once" | "after_wait" | "over";

/** An event from a router thread to the main thread. */
export type ThreadEvent =
  /** The thread is ready for its start message. */
  | { readonly kind: "loaded" }
  | { readonly kind: "ready"; readonly ports: ListeningPorts }
  /** `why` is null unless it has failed. */
  | { readonly kind: "stopped"; readonly why: string | null }
  /** The number of clients calls for another thread. */
  | { readonly kind: "needs_thread" }
  /** A session needs the primary, and the route lease is due for renewal. */
  | { readonly kind: "renew_lease" }
  | { readonly kind: "reply"; readonly id: number; readonly reply: RouterJson | SessionAnswer }
  | { readonly kind: "question"; readonly id: number; readonly question: LoopQuestion | HeldCancel }
  | { readonly kind: "progress"; readonly progress: StopProgress }
  | {
    readonly kind: "log";
    readonly level: LoopLogLevel;
    readonly message: string;
    readonly fields: Record<string, unknown>;
  };

export type LoopLogLevel = "debug" | "info" | "warning";

/** The number of each listening port; null if disabled. */
export type ListeningPorts = Readonly<Record<PortKind, number | null>>;

/** The reasons for refusing a client, as counted in the statistics. */
export const CLIENT_REFUSAL_REASONS = [
  /** No primary or readable node became available in time. */
  "wait_timeout",
  /** The waiting room is full. */
  "waiting_full",
  /** pg_hba.conf rejects the client's real address. */
  "not_allowed",
  /** PostgreSQL uses TLS, the router cannot, and passthrough is not configured. */
  "no_certificate",
  /** Too many concurrent logins. */
  "logins_full",
  /** Too many sessions. */
  "too_many",
  /** The node could not be reached in time. */
  "unreachable",
  /** Not a PostgreSQL client. */
  "bad_startup",
  /** The startup packet sets a parameter that pgraft no longer supports. */
  "removed_option",
  /** No startup packet arrived in time. */
  "startup_timeout",
] as const;

export type ClientRefusalReason = typeof CLIENT_REFUSAL_REASONS[number];

/** The reasons for which the router ends an established session. */
export const SESSION_END_REASONS = [
  /** The session's epoch has ended, or its standby is being promoted. */
  "epoch_over",
  /** The idle timeout expired. */
  "idle",
  /** The stall timeout expired, or one side has vanished while data was on its way to it. */
  "stalled",
  /** A commit's wait for standbys was cancelled, so the client must not see it succeed. */
  "cancelled_wait",
  /** A planned stop came, and the session could not move to another server. */
  "not_moved",
  /** The session had moved, and then relied on something that a move does not keep. */
  "lost_state",
  /** The router was about to stop. */
  "shutdown",
] as const;

export type SessionEndReason = typeof SESSION_END_REASONS[number];

const STAGES = ["waiting", "quiet", "holding", "held"] as const;

/** Merges the progress of loops or routers towards a stop: that of the slowest, but `holding` once any holds. */
export function mergeProgress(parts: readonly StopProgress[]): StopProgress {
  const stop = parts[0]?.stop ?? null;
  const stages = parts.map((one) => one.stop === stop ? one.stage : "waiting");
  const slowest = STAGES.find((stage) => stages.includes(stage)) ?? "waiting";
  const isHolding = stages.includes("holding") || stages.includes("held");
  return { stop, stage: isHolding && slowest !== "held" ? "holding" : slowest };
}
