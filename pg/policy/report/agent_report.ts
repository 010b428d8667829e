/**
 * The report that each agent broadcasts about its node. Reports are not written to the Raft log. Every node keeps the
 * latest ones in memory, and the leader decides from them.
 *
 * This is a wire format. Flags and lists are omitted while they do not apply, which keeps the usual report small.
 * The report is one flat object, whose sections are declared in the files beside this one.
 *
 * A node pledges and disconnects from the old primary before it reports where its WAL ends. So it cannot confirm a
 * commit beyond the reported position (R12).
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import type { DataIncarnation, Draft, Epoch, MemberId, Position, Timeline } from "../../cluster/mod.ts";
import type { HealthReport, LoginReport, NetworkReport } from "./health.ts";
import type { PlannedStopReport } from "./planned_stop.ts";
import type { RejoinReport } from "./rejoin.ts";
import type { FollowReport, PrimaryReport } from "./replication.ts";

/** The state of one node's PostgreSQL, which its agent periodically sends to all members. */
export interface AgentReport
  extends DataReport, HealthReport, LoginReport, NetworkReport, RejoinReport, PlannedStopReport {
  readonly id: MemberId;
  /** A random ID of the agent's process. */
  readonly boot: string;
  /** Increases with each report. Comparable only between reports with the same `boot`. */
  readonly sequence: number;
  readonly state: InstanceState;
  readonly role: ClientVisibleRole;
  /** Set exactly if `role` is `primary`. */
  readonly primary: PrimaryReport | null;
  /** Set if `role` is `standby`, and an upstream is configured. */
  readonly following: FollowReport | null;
  /** The result of the user's command for the latest role change; absent for none. */
  readonly roleChange?: RoleChange;
  readonly config: ConfigReport;
  /** The version of the server that answered last; absent before that. */
  readonly version?: string;
}

/** A report without its boot ID and sequence number. */
export type UnnumberedReport = Omit<AgentReport, "boot" | "sequence">;

/** The fields that one component adds to a report. */
export type ReportPart = Draft<Partial<UnnumberedReport>>;

/** The node's data directory and WAL: the evidence from which the next primary is chosen. */
interface DataReport {
  /** The node follows no epoch below this one (R12). */
  readonly pledge: Epoch;
  /** Distinguishes this data directory from earlier ones on the same node; null if there is none. */
  readonly incarnation: DataIncarnation | null;
  /** The upcoming epoch that the data directory is sealed for; 0 for none. */
  readonly sealed: Epoch;
  /** The end of the data directory's WAL; null without valid data. */
  readonly position: Position | null;
  /** The last epoch that the data directory was configured to follow or was primary in; absent if unknown. */
  readonly followed?: Epoch;
  /** The highest timeline in the data directory. */
  readonly timeline: Timeline;
  readonly replayLsn: Lsn;
  /** The oldest LSN from which others can stream from this server; absent if not yet checked. */
  readonly oldestLsn?: Lsn;
  /** Set while PostgreSQL is stopped after a primary's clean shutdown. */
  readonly isShutDown?: true;
  /**
   * Set if the data directory has WAL that its primary had lost. It may hold the only record of some commits, so it is
   * neither rewound nor replaced until an operator decides (R38).
   */
  readonly isKept?: true;
  /** The member has an existing database for the cluster to adopt. */
  readonly adopts?: boolean;
}

/** The state of a member's PostgreSQL, as the API shows it. */
export type InstanceState =
  | "running"
  | "streaming"
  | "starting"
  | "stopped"
  | "rewinding"
  | "cloning"
  | "failed"
  | "sealed";

/** How far a member has applied the cluster's parameters. */
export interface ConfigReport {
  /** The version in the member's files; 0 before the first. */
  readonly version: number;
  /** Settings that wait for a restart. */
  readonly pendingRestart: readonly string[];
  /** Settings that a standby can lower only after its primary has; absent if there are none. */
  readonly pendingPrimary?: readonly string[];
  /** Set while `pendingRestart` and `pendingPrimary` are older than the last reload or start. */
  readonly isStale?: boolean;
  /** Why the version could not be applied; null if it was. */
  readonly fault: string | null;
}

/** A member's role as clients see it. */
export type ClientVisibleRole = "primary" | "standby" | "none";

/** The result of the user's role change command. */
export interface RoleChange {
  readonly role: ClientVisibleRole;
  readonly state: "running" | "done" | "timed_out" | "not_started";
  /** Null while the command runs, or if a signal ended it. */
  readonly exitCode: number | null;
  /** The start time, in Unix milliseconds. */
  readonly atMs: number;
  readonly tookMs: number;
  /** The beginning of the command's standard error. */
  readonly said: string;
}
