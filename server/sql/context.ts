import type { ProposeOptions } from "../../raft/mod.ts";
import type { NodeContext } from "../context.ts";
import type { WatcherView } from "../kv/watch.ts";
import {
  type CallDeadline,
  Problem,
  proposeLimitsFor,
} from "../platform/http/problem.ts";
import type {
  ActivityRecorder,
  RaftTrafficCounts,
} from "../platform/observe/event_journal.ts";
import type { SeriesSample } from "../platform/observe/metrics.ts";
import type { SettingView } from "./guc_service.ts";
import type { BridgeArgument } from "./statement.ts";

/** The identity of a node that is to be added as a member. */
export interface JoinerIdentity {
  /** The identity of its data directory. */
  readonly incarnation: number;
  /** Its public key. */
  readonly key: string;
}

/** A line of the agent's log. */
interface LogLine {
  readonly atMs: number;
  readonly level: string;
  readonly source: string;
  readonly message: string;
}

/** A state-changing call in progress. */
export interface PendingSqlCall {
  readonly operation: string;
  readonly arguments: readonly BridgeArgument[];
}

/** The cluster's health as this node sees it. */
export interface ClusterHealth {
  readonly status: "ok" | "warning" | "error" | "critical";
  readonly healthyNodes: number;
  readonly totalNodes: number;
  readonly warnings: readonly string[];
  readonly errors: readonly string[];
}

/** Checks the cluster's health periodically. */
export interface HealthMonitor {
  /** Runs a check now. */
  check(): ClusterHealth;
  /** The Unix time in milliseconds of the last check and of the last healthy one; null if there was none. */
  lastCheckMs(): number | null;
  lastHealthyMs(): number | null;
  /** The number of checks whose status was not ok. */
  failedChecks(): number;
}

/** The traffic with one peer since this node started. */
export interface PeerLinkStats {
  /** Whether the outgoing and the incoming stream are established. */
  readonly sending: boolean;
  readonly receiving: boolean;
  /** The last measured round trip; null before. */
  readonly rttMs: number | null;
  readonly receivedMessages: number;
  readonly queuedMessages: number;
  readonly droppedMessages: number;
}

/** The node as the bridge's operations access it. */
export interface BridgeContext {
  readonly node: NodeContext;
  readonly activity: ActivityRecorder;
  readonly health: HealthMonitor;
  /** Changes that came over the bridge and are under way. */
  readonly pending: Set<PendingSqlCall>;
  /** Operations on keys that came over the bridge. */
  readonly keys: { puts: number; deletes: number; gets: number };
  /** Appends over the bridge that failed. */
  readonly failedAppends: { count: number };
  /** Connections to the bridge now, and how many there may be. */
  readonly connections: { now: number; readonly max: number };
  traffic(): RaftTrafficCounts;
  /** The traffic with another node; null where there is none. */
  link(id: number): PeerLinkStats | null;
  /** The key watchers on this node. */
  watchers(): readonly WatcherView[];
  /** Queries the identity of the node at an address. */
  identityAt(id: number, address: string): Promise<JoinerIdentity>;
  /** Schedules a graceful stop of the node. */
  stopNode(): void;
  recentLogs(): readonly LogLine[];
  /** Switches between debug logging and the configured level. */
  setDebug(enabled: boolean): void;
  metricSamples(): Promise<readonly SeriesSample[]>;
  readonly hasAdminToken: boolean;
  settings(): readonly SettingView[];
  /** Whether a follower forwards writes to the leader. */
  forwardsWrites(): boolean;
}

/** Implements an SQL function or view, and returns a value or rows. It starts no change after the deadline. */
export type BridgeOperation = (
  context: BridgeContext,
  args: readonly BridgeArgument[],
  end: CallDeadline,
) => unknown;

/** Returns the options for proposing a write within the deadline. Throws on a follower, unless writes are forwarded. */
export function proposeOptions(
  context: BridgeContext,
  end: CallDeadline,
): ProposeOptions {
  requireLeader(context);
  return { ...proposeLimitsFor(end), forward: context.forwardsWrites() };
}

/**
 * Requires this node to be the leader, unless pgraft.forward_writes is on.
 *
 * @throws {Problem} If this node is not the leader. The problem names the leader.
 */
export function requireLeader(context: BridgeContext): void {
  const { node } = context;
  if (context.forwardsWrites()) return;
  const { leaderId } = node.raft.leadership();
  if (leaderId === node.id) return;
  throw new Problem("not_leader", `Node ${node.id} is not the leader`, {
    leader: leaderId === 0 ? null : { id: leaderId, address: "" },
  });
}
