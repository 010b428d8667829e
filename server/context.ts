import type { Instance } from "../pg/instance/mod.ts";
import {
  type ProposeOptions,
  RaftError,
  type RaftErrorCode,
  type RaftServer,
  type RaftStatus,
} from "../raft/mod.ts";
import { type HighAvailability, withRequestDeadline } from "./ha/ha.ts";
import type { ObservedState } from "./health/events.ts";
import type { ClusterMonitor } from "./health/monitor.ts";
import type { AskMember } from "./health/questions.ts";
import type { ServerFacts } from "./health/server_facts.ts";
import type { LocalAuthority } from "./members/own_certificate.ts";
import {
  type CallDeadline,
  Problem,
  proposeLimitsFor,
  shortDigestOf,
} from "./platform/http/problem.ts";
import type { RouteCall } from "./platform/http/route.ts";
import type { AuditEntry } from "./platform/observe/audit.ts";
import type {
  ActivityRecorder,
  EventJournal,
} from "./platform/observe/event_journal.ts";
import type { LogLevelControl } from "./platform/observe/logger.ts";
import type { Tracing } from "./platform/observe/tracing.ts";
import {
  encodePartOperation,
  type PartOperation,
  type StatePart,
} from "./platform/state/envelope.ts";
import { IDEMPOTENCY_OK } from "./platform/state/idempotency.ts";
import type { NodeMachine } from "./platform/state/machine.ts";
import {
  type ProposePart,
  throwIfCancelled,
} from "./platform/state/propose.ts";
import type { AttachedRouters } from "./router/attached_routers.ts";
import type { Router } from "./router/router.ts";

/** The stage of a node's life cycle. */
export type NodeStage =
  | "founding"
  | "joining"
  | "starting"
  | "running"
  | "removed";

/** A member as seen by the peer transport. */
interface PeerView {
  /** The time since data last arrived from the member; null if none ever did. */
  readonly lastContactMs: number | null;
}

/** A change that only the leader carries out. */
export type LeaderOperation =
  | { readonly kind: "transfer"; readonly target: number }
  | {
    readonly kind: "add";
    readonly id: number;
    readonly incarnation: number;
    readonly address: string;
    /** The node's public key. */
    readonly key: string;
    readonly role: "voter" | "witness" | "learner";
    readonly expectedIndex: number | null;
  }
  | { readonly kind: "remove"; readonly id: number; readonly force: boolean }
  | { readonly kind: "promote"; readonly id: number };

/** The result of reading the configuration file again. The node's log says why it failed. */
export type ReloadOutcome =
  | { readonly kind: "failed" }
  | {
    readonly kind: "read";
    readonly changed: readonly string[];
    readonly applied: readonly string[];
  };

/** The node, as route handlers see it. */
export interface NodeContext {
  readonly id: number;
  readonly name: string;
  readonly clusterName: string;
  /** The cluster ID in etcd's format: a 64-bit number. */
  readonly clusterNumber: string;
  readonly version: string;
  readonly kind: "data" | "witness";
  /** Identifies the node's data directory. Adding a member requires it. */
  readonly incarnation: number;
  readonly raftAddress: string;
  readonly apiAddress: string;
  /** The URL schemes of this node's peer port and API, also assumed for the other nodes. */
  readonly schemes: Readonly<Record<"peers" | "api", "http" | "https">>;
  /** The path of PostgreSQL's server log; null for a witness. */
  readonly serverLog: string | null;
  readonly maxEntryBytes: number;
  /** Whether `/metrics` requires the read right. */
  readonly metricsNeedToken: boolean;
  /** Whether Patroni's status routes need no token. */
  readonly openPatroniStatus: boolean;
  /** Asks the local PostgreSQL about itself; null unless it serves and answers in time. */
  serverFacts(): Promise<ServerFacts | null>;
  /** Reads the configuration file again, as SIGHUP does. */
  reloadConfig(): Promise<ReloadOutcome>;
  /** Asks a node that is no member yet for the identity of its directory and its public key. */
  identityAt(
    id: number,
    address: string,
  ): Promise<{ readonly incarnation: number; readonly key: string }>;
  /** How the API is protected, and how many connections it has. */
  protection(): {
    readonly trustsLoopback: boolean;
    readonly isAudited: boolean;
    readonly connections: number;
  };
  /** The last audited calls, oldest first. */
  auditEntries(): readonly AuditEntry[];
  readonly raft: RaftServer;
  readonly machine: NodeMachine;
  readonly startedAtMs: number;
  nowMs(): number;
  stage(): NodeStage;
  /** Why the node is not running yet, as text. */
  waitingFor(): string | null;
  isDiskFull(): boolean;
  /** Whether the node is being stopped. */
  isStopping(): boolean;
  /** Aborted when the node begins to stop. */
  readonly stopSignal: AbortSignal;
  peer(id: number): PeerView | null;
  /** PostgreSQL's high availability; null until the node has joined. */
  ha(): HighAvailability | null;
  /** The name of PostgreSQL's superuser. */
  readonly superuser: string;
  /** The local PostgreSQL; null for a witness. */
  instance(): Instance | null;
  /** Asks any member about its logs, sessions, slots or machine. */
  readonly askMember: AskMember;
  /** The members' last measurements, and the charts. */
  readonly monitor: ClusterMonitor;
  /** Counters of client activity. */
  readonly activity: ActivityRecorder;
  /** Resets all counters to 0. */
  resetMetrics(): void;
  /** The events of the node and its cluster. */
  readonly journal: EventJournal;
  /** The current state from which the journal's events are derived. */
  picture(): ObservedState;
  /** Traces requests; null where that is off. */
  readonly tracing: Tracing | null;
  /** Controls the log level. */
  readonly logLevel: LogLevelControl;
  /** The router; null where the node has none. */
  router(): Router | null;
  /** The routers that run alone; null on a witness. */
  attachedRouters(): AttachedRouters | null;
  /** Records a proposal's outcome: the error code, or null if it was applied. */
  proposalEnded(code: RaftErrorCode | null): void;
  /** Runs an operation on the leader, local or remote, unless the call's deadline has passed. */
  order(order: LeaderOperation, end: CallDeadline): Promise<void>;
  /** Makes a member rotate its authentication key. */
  renewKey(id: number, end: CallDeadline): Promise<void>;
  /** The secret that new nodes need to join. */
  secret(): string;
  /** The certificate authority; null if this node lacks its key. */
  authority(): Promise<LocalAuthority | null>;
  /** What a join token says of this API's key; null without TLS. */
  apiPin(): Promise<Uint8Array | null>;
  /** The further names of this node's certificate, which a node that joins takes over. */
  readonly tlsNames: readonly string[];
  /** Rotates the cluster secret. */
  changeSecret(end: CallDeadline): Promise<void>;
  /** Runs a function while joins are blocked, then rotates the secret. */
  withoutNewcomers<T>(run: () => Promise<T>, end: CallDeadline): Promise<T>;
}

/** A node's stage, and what it is waiting for. */
export type NodeProgress = Pick<NodeContext, "stage" | "waitingFor">;

/** Returns the Raft status. Throws until the node has joined. */
export function raftStatus(context: NodeContext): RaftStatus {
  requireJoined(context);
  return context.raft.status();
}

/** Returns PostgreSQL's high availability. Throws until the node has joined. */
export function requireHa(context: NodeContext): HighAvailability {
  const ha = context.ha();
  if (ha) return ha;
  throw new Problem("no_quorum", "The node has not joined the cluster yet");
}

/** Like {@linkcode requireHa}, for a mutating call: no change starts after the call's deadline. */
export function requireHaForChange(
  context: NodeContext,
  { end }: RouteCall,
): HighAvailability {
  requireMember(context);
  return withRequestDeadline(requireHa(context), end);
}

/** Throws while the node is still bootstrapping or joining. */
export function requireJoined({ stage, waitingFor }: NodeProgress): void {
  const now = stage();
  if (now === "running" || now === "removed") return;
  const detail = waitingFor() ?? "The node has not joined the cluster yet";
  throw new Problem("no_quorum", detail);
}

/** Throws unless the node is a member. A removed node would wait for a leader forever. */
export function requireMember(context: NodeProgress): void {
  requireJoined(context);
  if (context.stage() !== "removed") return;
  const detail = context.waitingFor() ?? "The node was removed";
  throw new Problem("no_quorum", detail);
}

/** Commits an operation and returns its result. With an idempotency key it is applied only once. */
export async function proposeForCall(
  context: NodeContext,
  call: RouteCall,
  part: StatePart,
  data: Uint8Array,
): Promise<Uint8Array> {
  const key = call.end.key();
  const once = key && { key, fingerprint: fingerprintOf(call) };
  const commit: ProposePart = (operation, options) =>
    proposePart(context, operation, options);
  const result = await commit({ part, once, data }, proposeLimitsFor(call.end));
  if (!once) return result;
  if (result[0] === IDEMPOTENCY_OK) return result.subarray(1);
  await throwIfCancelled(commit, call.end);
  throw new Problem(
    "key_reused",
    "The Idempotency-Key was already used, for a different request or for one whose large result is no longer kept; use a new one",
  );
}

/**
 * Commits an operation for one part of the state machine.
 *
 * @param context The node.
 * @param operation The operation.
 * @param options The deadline, and whether a follower forwards the proposal to the leader.
 * @returns The part's result.
 */
export async function proposePart(
  context: NodeContext,
  operation: PartOperation,
  options: ProposeOptions,
): Promise<Uint8Array> {
  const { raft, proposalEnded, tracing } = context;
  requireMember(context);
  const isLog = operation.part === "log";
  const kind = isLog ? "wal_entry" : "custom";
  const trace = tracing?.propose({ "pgraft.part": operation.part }) ?? null;
  const mark = trace?.mark ?? null;
  const data = encodePartOperation({ ...operation, mark });
  if (isLog) context.activity.appending();
  try {
    const { result } = await raft.proposeOperation({ kind, data }, options);
    if (isLog) context.activity.committed();
    proposalEnded(null);
    trace?.ended(null);
    return result;
  } catch (error) {
    if (error instanceof RaftError) proposalEnded(error.code);
    trace?.ended(error instanceof RaftError ? error.code : "failed");
    throw error;
  }
}

function fingerprintOf({ request, body }: RouteCall): Uint8Array {
  const { method, url } = request;
  const path = url.slice(url.indexOf("/", url.indexOf("//") + 2));
  return shortDigestOf(`${method} ${path}\n${body}`);
}
