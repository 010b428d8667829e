/**
 * The input and the output of the leader's `decide()`: observations of the agents go in, and a command with its
 * explanation comes out.
 *
 * Each member's agent streams its reports to the Raft leader.
 *
 * @module
 */
import {
  activeEpoch,
  type ClusterCommand,
  type ClusterState,
  currentPrimary,
  type Damage,
  type FailoverDeadlines,
  type MemberId,
  type MemberPosition,
  type SyncRule,
  type UpgradeFailure,
  type WinnerReason,
} from "../cluster/mod.ts";
import type { AgentReport } from "./report/agent_report.ts";
import type { PrimaryFailure } from "./report/health.ts";
import type { PrimaryReport } from "./report/replication.ts";

/** The leader's observation of one member. */
export interface Observation {
  /** `gone`: its stream broke and a reconnect is refused; `silent`: nothing came for an election timeout. */
  readonly agent: "alive" | "silent" | "gone";
  /** The time since its last report. */
  readonly silentMs: number;
  /** Like `silentMs`, but a new process at the member's address also resets it: that may still be starting (R7 c). */
  readonly absentMs: number;
  /** Its process has connected, and has sent no report since: it may still be confirming its state (R15). */
  readonly isStarting?: true;
  /** Its last report, however old; null before the first. Use {@linkcode currentReport} for a recent one. */
  readonly report: AgentReport | null;
  /** What it last reported as a primary. The reports of a server that stops no longer have that (R30). */
  readonly asPrimary?: PrimaryReport;
  /** The age of the last evidence that a commit could succeed on it, or else the time since this node's start. */
  readonly sinceCommitMs: number;
}

/** The leader's observations of all members. */
export type Observations = ReadonlyMap<MemberId, Observation>;

/** The timeouts and limits of the policy. */
export interface PolicySettings extends FailoverDeadlines {
  /** Whether the cluster adopts a member's existing database instead of creating one. */
  readonly adopts?: boolean;
}

/** The input of {@linkcode decide} besides the state. */
export interface PolicyInput {
  readonly observations: Observations;
  readonly settings: PolicySettings;
  /** How long this leader has seen the current phase. A switchover's request and its checkpoint each begin one. */
  readonly phaseMs: number;
  /** The members of the Raft group. */
  readonly raftMembers: readonly MemberId[];
  /** Unix milliseconds, for the history only. */
  readonly wallMs: number;
}

/**
 * The health of the current primary. With `watch`, something is wrong, but a failover is premature or would not help.
 */
export type PrimaryAssessment =
  | { readonly kind: "fine" }
  /** Its agent is alive, but has not yet reported on the data directory that was made primary. */
  | { readonly kind: "watch"; readonly why: "unreported" }
  /** It has failed, but no other node would do better. */
  | { readonly kind: "watch"; readonly why: "others_failed" | "no_successor"; readonly failure: PrimaryFailure }
  /** Its agent is down or unreachable. */
  | {
    readonly kind: "watch";
    readonly why: FailoverDelay;
    readonly isGone: boolean;
    readonly silentMs: number;
  }
  | PrimaryFailure & { readonly kind: "lost" };

/** Why a primary whose agent is unreachable is not replaced yet. */
type FailoverDelay =
  /** `failover_timeout` has not passed. */
  | "too_early"
  /** The reachable nodes may lack acknowledged commits. */
  | "uncovered"
  /** No standby could be promoted. */
  | "no_standby"
  /** The agent was stopped on purpose, and left PostgreSQL running (R8). */
  | "away"
  /** WAL still arrives, and the agent has time left to restart. */
  | "flows"
  /** No reachable standby follows the primary, and the agent has time left to restart. */
  | "unseen";

/** One reason for a decision. Findings are for display, and the server turns them into messages. */
export type PolicyFinding =
  | PrimaryAssessment
  | {
    readonly kind:
      | "paused"
      | "crash_loop"
      | "no_bootstrap_node"
      /** The bootstrap waits for more nodes to report. */
      | "gathering"
      /** The node with the database to adopt is not ready. */
      | "awaits_adoption"
      /** No candidate has reported a WAL position. */
      | "no_data"
      /** More nodes are expected to seal. */
      | "awaits_seals"
      /** The outgoing primary would be chosen again, so its successor gets more time. */
      | "awaits_target"
      /** A site recovery waits for the node that has the most WAL (R48). */
      | "best_copy"
      /** Only the old primary may be chosen, and it is not ready. */
      | "restart";
  }
  | {
    readonly kind:
      | "initializing"
      | "adopting"
      /** `member` was lost during the bootstrap, and no other node can replace it. */
      | "awaits_bootstrap_node"
      | "bootstrap_node_lost"
      /** The primary commits without `member`, its only standby (R6). */
      | "degraded"
      /** `member` is to become primary, but is still in crash recovery. */
      | "recovery"
      /** `member` has the most WAL but cannot become primary, and no other node can fetch that WAL. */
      | "highest_unreachable";
    readonly member: MemberId;
  }
  /** `members` each have a database to adopt, or may yet give `evidence` that the old primary has lost WAL. */
  | { readonly kind: "several_databases" | "evidence"; readonly members: readonly MemberId[] }
  | { readonly kind: "catching_up" | "catch_up_lost"; readonly member: MemberId; readonly source: MemberId }
  | { readonly kind: "lacks_slots"; readonly member: MemberId; readonly slots: readonly string[] }
  /** Commits that were acknowledged under `rules` may exist only on the `missing` members. */
  | { readonly kind: "uncovered"; readonly missing: readonly MemberId[]; readonly rules: readonly SyncRule[] }
  /** WAL that is known to have existed is absent from a node that should have it. */
  | { readonly kind: "wal_lost"; readonly missing: readonly MemberId[]; readonly sealed: readonly MemberPosition[] }
  | { readonly kind: "chosen"; readonly member: MemberId; readonly why: WinnerReason }
  | { readonly kind: "damaged"; readonly damage: Damage }
  | { readonly kind: "upgrade"; readonly failure: UpgradeFailure | null };

/** The command to propose, if any, and the reasons. */
export interface Decision {
  readonly command: ClusterCommand | null;
  readonly findings: readonly PolicyFinding[];
}

/** The decision to wait, and why. */
export function wait(...findings: PolicyFinding[]): Decision {
  return { command: null, findings };
}

/**
 * Whether a member's agent is gone, or has been silent for a timeout. A new leader may have no observation yet, and
 * counts from the beginning of the phase.
 */
export function isAgentUnreachable(id: MemberId, input: PolicyInput, timeoutMs = input.settings.failoverMs): boolean {
  const observation = input.observations.get(id);
  if (!observation) return input.phaseMs >= timeoutMs;
  return observation.agent === "gone" || observation.silentMs >= timeoutMs;
}

/** A member's report as evidence: null once its agent has been silent for an election timeout. */
export function currentReport(observations: Observations, id: MemberId): AgentReport | null {
  const observation = observations.get(id);
  return observation?.agent === "alive" ? observation.report : null;
}

/** The {@linkcode currentReport} of each member that has one. */
export function liveReports(observations: Observations): AgentReport[] {
  return [...observations.keys()].map((id) => currentReport(observations, id)).filter((report) => report !== null);
}

/** The current primary's report; null if it has not reported in this epoch. */
export function reportOfPrimary(state: ClusterState, { observations }: PolicyInput): PrimaryReport | null {
  const dataDir = currentPrimary(state);
  if (!dataDir) return null;
  const report = observations.get(dataDir.id)?.report;
  if (!report?.primary) return null;

  const isCurrentEpoch = report.primary.epoch === activeEpoch(state);
  const isCurrentDataDir = report.incarnation === dataDir.incarnation;
  return isCurrentEpoch && isCurrentDataDir ? report.primary : null;
}
