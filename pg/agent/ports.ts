import type {
  Clock,
  HostPort,
  Lsn,
  Random,
  Tasks,
  Waker,
} from "../../base/mod.ts";
import type {
  ClusterCommand,
  ClusterSettings,
  ClusterState,
  CommandResult,
  Epoch,
  MemberId,
  NamedHbaRule,
  SyncMode,
} from "../cluster/mod.ts";
import type {
  BootstrapContent,
  Instance,
  InstanceLog,
  WalFile,
} from "../instance/mod.ts";
import type { AgentReport, SourceView } from "../policy/mod.ts";

/** What an agent needs of its node. */
export interface AgentPorts {
  /** The replicated state as it is applied here. */
  state(): ClusterState;
  /** Calls `listener` after changes; returns how to end that. */
  onChange(listener: () => void): () => void;
  /** Resolves once everything committed before the call is applied here (R15); rejects in between. */
  confirm(): Promise<void>;
  /** Has a command committed and applied, wherever the leader is. */
  propose(command: ClusterCommand): Promise<CommandResult>;
  /** Sends a report to all members. */
  broadcast(report: AgentReport): void;
  /** Whether a leader with a quorum is known. */
  hasLeader(): boolean;
  /** Whether a member's agent is gone, or has been silent for an election timeout. */
  isAgentLost(id: MemberId): boolean;
  /** How long ago a member's agent was last heard. */
  silentMsOf(id: MemberId): number;
  /** A member's newest report; null if its agent is lost. */
  reportOf(id: MemberId): AgentReport | null;
  /** Whether a member reports that it streams from the primary of an epoch. */
  isStreaming(id: MemberId, epoch: Epoch): boolean;
  /** Whether a member reports that its rewind waits for the primary's checkpoint (T17). */
  awaitsCheckpoint(id: MemberId): boolean;
  /** The reported state of an epoch's primary. */
  sourceOf(id: MemberId, epoch: Epoch): SourceView;
  /** Whether the primary reports that it accepts this verifier's password. */
  isAdmitted(verifier: string): boolean;
  /** Whether the routers hold the sessions that the planned stop would end, or have had their time. */
  areSessionsHeld(waitedMs: number): boolean;
  /** Whether this node was removed from the cluster. */
  isRemoved(): boolean;
  /** Whether a member streams and has room on its disk. */
  hasRoom(id: MemberId): boolean;
  /** The oldest LSN that a member can stream to others; null if not reported. */
  oldestLogOf(id: MemberId): Lsn | null;
  /** The failover slots that a member could serve as a primary; null if it does not report. */
  logicalSlotsOf(id: MemberId): readonly string[] | null;
  /** Requests a backup from another member's agent, in place of pg_basebackup. */
  openBackup(
    from: MemberId,
    signal: AbortSignal | undefined,
  ): AsyncIterable<Uint8Array>;
  /** Fills a directory with an archived base backup that can stream from an epoch's primary. False if it has not. */
  copyFromArchive(
    epoch: Epoch,
    staging: string,
    signal: AbortSignal,
  ): Promise<boolean>;
  /** Whether this node can read an archive of the cluster's WAL. */
  hasArchive(): boolean;
  /** Reads the first few archived segments of a range in an epoch's history. None if the archive lacks the first. */
  readArchivedWal(epoch: Epoch, fromLsn: Lsn, toLsn: Lsn): Promise<WalFile[]>;
  /** Whether the standbys keep what `archive_command` lacks, for the next primary. */
  keepsUnarchivedWal(): boolean;
  /** Milliseconds since 1970, for the history. */
  wallMs(): number;
  /** The server has read its configuration files again, or was looked at for the first time. */
  configurationLoaded(): void;
  /** Returns and clears a pending request to reload settings. */
  takeReloadRequest(): boolean;
}

/** Settings of an agent. */
export interface AgentOptions {
  readonly id: MemberId;
  readonly instance: Instance;
  readonly ports: AgentPorts;
  /** Where other nodes reach this PostgreSQL. */
  readonly address: HostPort;
  readonly version: string;
  readonly canRewind: boolean;
  /** The mode from the node's file; used only at bootstrap. */
  readonly mode: SyncMode;
  /** The cluster's other settings from that file; used only at bootstrap. */
  readonly cluster: Omit<ClusterSettings, "synchronousMode">;
  /** This node's own parameters for PostgreSQL; they count at the founding only. */
  readonly parameters: ReadonlyMap<string, string>;
  /** The pg_hba rules of this node's file. They count until the cluster has its own. */
  readonly hba: readonly NamedHbaRule[];
  /** Whether to adopt an existing database. */
  readonly adopt: boolean;
  /** Reads the configured initial content of a new database. */
  readonly firstContent: () => Promise<BootstrapContent>;
  /** The directory of the agent's durable state. */
  readonly directory: string;
  readonly electionTimeoutMs: number;
  /** How long PostgreSQL may run without an agent (R8). */
  readonly agentGraceMs: number;
  readonly clock: Clock;
  readonly random: Random;
  readonly log: InstanceLog;
}

/** The write probe's commits since the agent's start, and how long they took together without the standbys. */
export interface ProbeTotals {
  readonly commits: number;
  readonly tookMs: number;
}

/** An agent that runs. */
export interface Agent {
  /** What the write probe has committed so far. */
  probeTotals(): ProbeTotals;
  /** Triggers an observation at once. */
  wake(): void;
  /** Sends a report as soon as it can, also if the last observation is recent. */
  report(): void;
  /** Ends it in order; `onStop` says whether PostgreSQL keeps running. */
  stop(onStop: "keep" | "stop"): Promise<void>;
}

/** What every part of the agent's state can use. These fields never change. */
export interface AgentContext {
  readonly options: AgentOptions;
  readonly stopping: AbortController;
  readonly waker: Waker;
  /** Background work that a stop waits for. */
  readonly tasks: Tasks;
}
