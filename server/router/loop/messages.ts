import { formatHostPort, type HostPort, type Lsn } from "../../../base/mod.ts";
import type { MemberId } from "../../../pg/cluster/mod.ts";
import type { RouterReport } from "../../../pg/policy/mod.ts";
import type { RoutingTable, RoutingTarget } from "../route_table.ts";
import type { PasswordProof } from "../scripts/scram.ts";
import type { HbaCheckSettings } from "./hba_check.ts";
import type { RouterCertificates } from "./tls_sockets.ts";

/** Which port a client came through. */
export type PortKind = "read_write" | "read_only";

/** The port kinds, in reporting order. */
export const PORT_KINDS: readonly PortKind[] = ["read_write", "read_only"];

/** Router settings. Times are in milliseconds. */
export interface LoopSettings {
  /** The listen address of each port; null if disabled. */
  readonly listen: Readonly<Record<PortKind, HostPort | null>>;
  /** The servers' client authentication rules. */
  readonly access: HbaCheckSettings;
  /** The maximum number of threads. */
  readonly threads: number;
  /** The maximum number of sessions. */
  readonly maxConnections: number;
  /** The maximum number of sessions in the waiting room. */
  readonly maxWaiting: number;
  /** How long a session may stay in the waiting room. */
  readonly waitTimeoutMs: number;
  /** How long a client may take to send its startup packet. */
  readonly startupTimeoutMs: number;
  /** The timeout for connecting to a server. */
  readonly connectTimeoutMs: number;
  /** Ends a session without traffic after this time; 0 disables it. */
  readonly idleTimeoutMs: number;
  /** Ends a session if one side reads none of its pending data for this time; 0 disables it. */
  readonly stallTimeoutMs: number;
  /** Whether a load balancer sends the client's address in a PROXY header. */
  readonly proxyProtocol: boolean;
  /** How long a planned stop waits for a moment without long transactions. */
  readonly quietTimeoutMs: number;
  /** How long new statements are then held while open transactions end. */
  readonly holdTimeoutMs: number;
  /** Whether the router ends clients' TLS. */
  readonly tls: "terminate" | "passthrough";
  /** TLS passes through for a server name with this first label. */
  readonly passthroughName: string;
  /** Custom settings that a session may have, although nothing names them. */
  readonly sessionSettings: readonly string[];
  /** What the reads of a read-only session see, unless the session says otherwise. */
  readonly readAfter: "off" | "latest";
}

/** What a router asks of a node, which can reach the agents. The answer is null if none could be had. */
export type LoopQuestion =
  /** The role's stored password; empty if the proof is not one of that password. */
  | {
    readonly kind: "verifier";
    readonly member: MemberId;
    readonly user: string;
    readonly proof: PasswordProof;
  }
  /** An empty text once the member has replayed that far. `latest` is the primary's present position. */
  | {
    readonly kind: "replay";
    readonly member: MemberId;
    readonly lsn: Lsn | "latest";
  }
  /** An empty text once all routers will learn that this role cancels by process ID. */
  | { readonly kind: "cancelling_role"; readonly user: string }
  /** The process IDs that wait for standbys, with commas. */
  | { readonly kind: "sync_waiters"; readonly member: MemberId }
  /** The other routers' {@linkcode CancelLookupResult}, as JSON. */
  | ({ readonly kind: "cancel" } & CancelRequest);

/** What is asked of a router about its sessions. */
export type SessionQuery =
  /** Whether those on the primary could move. */
  | { readonly kind: "survey" }
  /** The clients of some backends, which are given by {@linkcode backendKeysOf}. */
  | { readonly kind: "clients"; readonly backends: readonly string[] }
  /** Cancel the statement of the session that has this key. */
  | ({ readonly kind: "cancel" } & CancelRequest);

/** The answer of a loop, a router or several routers. Only the part that was asked for is filled. */
export interface SessionAnswer extends CancelLookupResult {
  readonly survey: SessionSurvey;
  /** The address of each backend's client. */
  readonly clients: Readonly<Record<string, string>>;
}

/** Joins the answers of several loops or routers. */
export function mergeSessionAnswers(
  parts: readonly SessionAnswer[],
): SessionAnswer {
  const verdicts = Map.groupBy(
    parts.flatMap(({ survey }) => survey),
    ({ text }) => text,
  );
  return {
    survey: [...verdicts.values()].map((same) =>
      same.reduce((sum, { count }) => ({ ...sum, count: sum.count + count }))
    ),
    clients: Object.assign({}, ...parts.map(({ clients }) => clients)),
    isTaken: parts.some(({ isTaken }) => isTaken),
    members: [...new Set(parts.flatMap(({ members }) => members))],
  };
}

/** The answer of a router without sessions. */
export const NO_SESSIONS: SessionAnswer = {
  survey: [],
  clients: {},
  isTaken: false,
  members: [],
};

/** Names a backend by its process ID, and by the router's end of its connection for where that ID is encrypted. */
export function backendKeysOf(
  member: MemberId,
  pid: number,
  router: HostPort,
): [string, string] {
  return [`${member} ${pid}`, `${member} ${formatHostPort(router)}`];
}

/** How far a loop has come before a planned stop. */
export type StopProgress = Omit<RouterReport, "patienceMs">;

/** How many of the primary's sessions can move, and how many can't, by reason. */
export type SessionSurvey = readonly {
  /** A key of `MOVE_OBSTACLES`, or `movable`. */
  readonly reason: string;
  /** Continues the words "a session that"; empty for those that can move. */
  readonly text: string;
  readonly count: number;
}[];

/** How long the routes may be trusted, by the machine's monotonic clock. */
export interface RouteLease {
  readonly untilMs: number;
  /** From this time on, a loop that uses the lease requests a renewal. */
  readonly renewMs: number;
}

/** A parsed cancel request. */
export interface CancelRequest {
  readonly pid: number;
  /** In hexadecimal digits. */
  readonly key: string;
}

/** Whether a router has carried out a cancel request; if not, the servers on which it has sessions with unknown keys. */
export interface CancelLookupResult {
  readonly isTaken: boolean;
  readonly members: readonly MemberId[];
}

/** A command from the main thread to a router thread. */
export type ThreadCommand =
  /** The routing table, with host names resolved. */
  | {
    readonly kind: "table";
    readonly table: RoutingTable;
    /** The pg_hba rules that the table names, by version. */
    readonly hba: ReadonlyMap<number, string>;
  }
  | ({ readonly kind: "lease" } & RouteLease)
  | { readonly kind: "drain"; readonly isDrained: boolean }
  /** The verdict on a held cancel request. */
  | {
    readonly kind: "cancel";
    readonly id: number;
    readonly verdict: CancelVerdict;
  }
  /** What the other loops and routers have done with a cancel request that this loop has no session for. */
  | ({ readonly kind: "sought"; readonly id: number } & CancelLookupResult)
  | { readonly kind: "stats"; readonly sequence: number }
  | {
    readonly kind: "query";
    readonly sequence: number;
    readonly query: SessionQuery;
  }
  /** The certificates are new or have changed. */
  | { readonly kind: "certificates"; readonly files: RouterCertificates }
  /** The answer to a question; null if none could be had. */
  | {
    readonly kind: "answer";
    readonly id: number;
    readonly answer: string | null;
  }
  | { readonly kind: "stop" };

/**
 * `at_once`: the backend was not waiting. `after_wait`: its wait for standbys has ended. `over`: its epoch has ended.
 */
export type CancelVerdict = "at_once" | "after_wait" | "over";

/** An event from a router thread to the main thread. */
export type ThreadEvent =
  /** The thread is ready for its start message. */
  | { readonly kind: "here" }
  | { readonly kind: "ready"; readonly ports: ListeningPorts }
  | { readonly kind: "failed"; readonly why: string }
  /** The number of clients calls for another thread. */
  | { readonly kind: "crowded" }
  /** A session needs the primary, and the route lease is due for renewal. */
  | { readonly kind: "wanted" }
  | {
    readonly kind: "stats";
    readonly sequence: number;
    readonly stats: RouterStats;
  }
  | {
    readonly kind: "question";
    readonly id: number;
    readonly question: LoopQuestion;
  }
  | { readonly kind: "progress"; readonly progress: StopProgress }
  /** Requests a verdict on a cancel request for a session on the primary. */
  | {
    readonly kind: "cancel";
    readonly id: number;
    readonly target: RoutingTarget;
    readonly pid: number;
  }
  /** Hands a cancel request to the other loops and routers. */
  | ({ readonly kind: "seek"; readonly id: number } & CancelRequest)
  | {
    readonly kind: "result";
    readonly sequence: number;
    readonly result: SessionAnswer;
  }
  | {
    readonly kind: "log";
    readonly level: "debug" | "info" | "warning";
    readonly message: string;
    readonly fields: Readonly<Record<string, unknown>>;
  }
  | { readonly kind: "stopped" };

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
  /** Too many concurrent logins. */
  "logins_full",
  /** Too many sessions. */
  "too_many",
  /** The node could not be reached in time. */
  "unreachable",
  /** Not a PostgreSQL client. */
  "bad_startup",
  /** No startup packet arrived in time. */
  "startup_timeout",
] as const;

/** One of {@linkcode CLIENT_REFUSAL_REASONS}. */
export type ClientRefusalReason = typeof CLIENT_REFUSAL_REASONS[number];

/** The reasons for which the router ends an established session. */
export const SESSION_END_REASONS = [
  /** The session's epoch has ended, or its standby is being promoted. */
  "epoch_over",
  /** The idle timeout expired. */
  "idle",
  /** The stall timeout expired. */
  "stalled",
  /** A commit's wait for standbys was cancelled, so the client must not see it succeed. */
  "cancelled_wait",
  /** A planned stop came, and the session could not move to another server. */
  "not_moved",
  /** A read could not be shown the commits that it had asked for. */
  "read_after",
  /** The session had moved, and then relied on something that a move does not keep. */
  "lost_state",
] as const;

/** One of {@linkcode SESSION_END_REASONS}. */
export type SessionEndReason = typeof SESSION_END_REASONS[number];

/** The number of sessions from one port to one server. */
export interface TargetCount {
  readonly door: PortKind;
  readonly member: number;
  /** 0 for a standby. */
  readonly epoch: number;
  readonly count: number;
}

/** The statistics of a router or of one of its loops. */
export interface RouterStats {
  /** How many clients each of the loops has. */
  readonly threads: readonly number[];
  readonly isDrained: boolean;
  readonly isTrusted: boolean;
  readonly epoch: number;
  /** Why read-write sessions wait; empty while they don't. */
  readonly why: string;
  readonly sessions: readonly TargetCount[];
  /** Clients that are in startup or being refused. */
  readonly opening: number;
  readonly waiting: number;
  /** Cancel requests that are held or under way. */
  readonly cancels: number;
  /** The longest current wait. */
  readonly longestWaitMs: number;
  /** The longest wait so far that ended in a connection. */
  readonly longestWaitEverMs: number;
  readonly accepted: number;
  readonly refused: Readonly<Record<ClientRefusalReason, number>>;
  readonly ended: Readonly<Record<SessionEndReason, number>>;
  /** Cancel requests that were held because a commit waited for standbys. */
  readonly heldCancels: number;
  /** Cancel requests that were dropped: no session of this router has their key, or there were too many. */
  readonly droppedCancels: number;
  readonly bytesFromClients: number;
  readonly bytesFromServers: number;
  /** Sessions that went on with another server after a planned stop. */
  readonly moved: number;
}
