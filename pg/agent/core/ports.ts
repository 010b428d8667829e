/** All that an agent knows of the world: its node, its PostgreSQL and its machine. */
import { join } from "node:path";
import {
  type Clock,
  connectTo,
  type HostPort,
  type Lsn,
  nullIfClosed,
  PEER_ADDRESSES,
  type PortState,
  probePort,
  type Random,
  readCpuWaitMs,
  readTextFileIfExists,
  writePrivateFile,
} from "../../../base/mod.ts";
import type {
  CatchUp,
  ClusterCommand,
  ClusterSettings,
  ClusterState,
  CommandResult,
  ConfigVersion,
  Epoch,
  MemberId,
  NamedHbaRule,
  Place,
  SyncMode,
  Timeline,
} from "../../cluster/mod.ts";
import type {
  Bootstrap,
  BootstrapContent,
  ConfigFiles,
  DataDir,
  Instance,
  InstanceLog,
  MemberLogins,
  Processes,
  Rejoin,
  ServerLog,
  Sessions,
  Status,
  Wal,
  WalFile,
} from "../../instance/mod.ts";
import type { MajorUpgrade } from "../../upgrade/mod.ts";
import type { AgentReport, AgentStep, SourceView } from "../../policy/mod.ts";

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
  /** How long ago a member's agent was last heard. */
  silentMsOf(id: MemberId): number;
  /** A member's newest report; null if its agent is lost. */
  reportOf(id: MemberId): AgentReport | null;
  /** Whether a member reports that it streams from the primary of an epoch. */
  isStreaming(id: MemberId, epoch: Epoch): boolean;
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
  /** Requests a backup from another member's agent, in place of pg_basebackup. */
  openBackup(from: MemberId, signal: AbortSignal | undefined): AsyncIterable<Uint8Array>;
  /** Requests the upgraded directory from the primary's agent (R44). */
  openUpgrade(from: MemberId, signal: AbortSignal): AsyncIterable<Uint8Array>;
  /** Saves the WAL that is not archived yet, before a clone replaces the data directory. Logs a failure. */
  saveUnarchivedWal(): Promise<void>;
  /** Archives the last WAL of a primary that has stopped, within a time limit. Logs a failure. */
  archiveFinalWal(): Promise<void>;
  /** Whether this node can read an archive of the cluster's WAL. */
  hasArchive(): boolean;
  /** Reads the first few archived segments of a range in an epoch's history. None if the archive lacks the first. */
  readArchivedWal(epoch: Epoch, fromLsn: Lsn, toLsn: Lsn): Promise<WalFile[]>;
  /** Reads the segment that has an LSN from the agent of a catch-up's source (R16). */
  readMemberWal(catchUp: CatchUp, fromLsn: Lsn): Promise<CatchUpWal>;
  /** Whether the standbys keep what `archive_command` lacks, for the next primary. */
  keepsUnarchivedWal(): boolean;
  /** Unix milliseconds, for the history. */
  wallMs(): number;
  /** The server has read its configuration files again, or was looked at for the first time. */
  configurationLoaded(): void;
  /** Returns and clears a pending request to reload settings. */
  takeReloadRequest(): boolean;
}

/** Some segments of a catch-up. */
export interface CatchUpWal {
  readonly segments: readonly WalFile[];
  readonly endLsn: Lsn;
  /** The timeline on which they end, and its history file. */
  readonly timeline: Timeline;
  readonly history: WalFile;
}

/** The public members of a class, which a model can implement. */
type Public<T> = Pick<T, keyof T>;

/** What an agent needs of its PostgreSQL. {@linkcode Instance} is the real one. */
export interface Postgres extends
  Omit<
    Instance,
    | "data"
    | "wal"
    | "processes"
    | "files"
    | "status"
    | "sessions"
    | "logins"
    | "bootstrap"
    | "rejoin"
    | "connections"
    | "serverLog"
    | "open"
    | "backup"
  > {
  readonly data: Pick<
    DataDir,
    | "inspect"
    | "whyNotMounted"
    | "readMark"
    | "writeMark"
    | "diskFreeBytes"
    | "listFilledUnlogged"
    | "dropOld"
    | "moveAside"
    | "vacate"
    | "clearDropped"
  >;
  readonly wal: Omit<Wal, "removeFillerHistory" | "forgetSearch" | "copyTo">;
  readonly processes: Pick<
    Processes,
    | "postmaster"
    | "hurryShutdown"
    | "ping"
    | "cpuWaitMs"
    | "isOccupied"
    | "endOrphans"
    | "signal"
    | "waitForExit"
    | "startGuard"
  >;
  readonly files: Pick<
    ConfigFiles,
    | "render"
    | "configure"
    | "disableFatalAlterations"
    | "settingsToLower"
    | "wantRules"
    | "validateWantedRules"
    | "acceptedRules"
  >;
  readonly status: Public<Status>;
  readonly sessions: Public<Sessions>;
  readonly logins: Public<MemberLogins>;
  readonly bootstrap: Pick<Bootstrap, "initialize" | "adopt">;
  readonly rejoin: Public<Rejoin>;
  readonly serverLog: Pick<ServerLog, "rotate">;
}

/** The file operations of a major upgrade. */
export type UpgradePort = Omit<MajorUpgrade, "send" | "whyNoWayBack">;

/** What an agent needs of its machine: a directory of JSON files, and two ways to reach another member's port. */
export interface Machine {
  /** How long the agent has waited for a processor since its start. */
  cpuWaitMs(): number;
  makeDirectory(): Promise<void>;
  /** Returns null if the file is missing. */
  load<T>(name: string): Promise<T | null>;
  /** Replaces a file atomically, with fsync. */
  save(name: string, value: unknown): Promise<void>;
  saveUnsynced(name: string, value: unknown): Promise<void>;
  /** The last known IP addresses of a host name. */
  addressesOf(host: string): readonly string[];
  probePort(address: HostPort, signal: AbortSignal): Promise<PortState>;
  /** Resolves once the postmaster at an address has shown that it is alive. */
  ping(address: HostPort, signal: AbortSignal): Promise<void>;
}

/** This machine, with the agent's files in `directory`. */
export function localMachine(directory: string): Machine {
  return {
    makeDirectory: () => Deno.mkdir(directory, { recursive: true, mode: 0o700 }),
    load: async (name) => JSON.parse(await readTextFileIfExists(join(directory, name)) ?? "null"),
    save: (name, value) => writePrivateFile(join(directory, name), `${JSON.stringify(value)}\n`),
    saveUnsynced: (name, value) => Deno.writeTextFile(join(directory, name), JSON.stringify(value), { mode: 0o600 }),
    addressesOf: (host) => PEER_ADDRESSES.lastKnown(host),
    probePort,
    cpuWaitMs: () => readCpuWaitMs(Deno.pid),
    // The kernel accepts a connection even for a frozen postmaster. Only a live one closes it, and logs nothing.
    async ping(address, signal): Promise<void> {
      const connection = await connectTo(address, signal);
      await connection.closeWrite().catch(nullIfClosed);
      await connection.readable.pipeTo(new WritableStream(), { signal });
    },
  };
}

/** Settings of an agent. */
export interface AgentOptions {
  readonly id: MemberId;
  readonly name?: string;
  readonly instance: Postgres;
  readonly upgrade: UpgradePort;
  readonly ports: AgentPorts;
  /** Where other nodes reach this PostgreSQL. */
  readonly address: HostPort;
  readonly place?: Place;
  readonly version: string;
  readonly canRewind: boolean;
  /** The mode from the node's file; used only at bootstrap. */
  readonly mode: SyncMode;
  /** The cluster's other settings from that file; used only at bootstrap. */
  readonly cluster: Omit<ClusterSettings, "synchronousMode">;
  /** This node's own parameters for PostgreSQL; they count at the bootstrap only. */
  readonly parameters: ReadonlyMap<string, string>;
  /** The pg_hba rules of this node's file. They count until the cluster has its own. */
  readonly hba: readonly NamedHbaRule[];
  /** Whether to adopt an existing database. */
  readonly adopt: boolean;
  /** Reads the configured initial content of a new database. */
  readonly firstContent: () => Promise<BootstrapContent>;
  /** Further parameters for a database that this node has created, and the comment of the first version. */
  readonly tune?: () => Promise<Pick<ConfigVersion, "parameters" | "comment">>;
  /** The directory of the agent's durable state. */
  readonly directory: string;
  readonly electionTimeoutMs: number;
  readonly clock: Clock;
  readonly random: Random;
  readonly log: InstanceLog;
  /** Sees each planned step before it runs. The simulator uses it to crash an agent within a step. */
  readonly onStep?: (step: AgentStep) => void;
  /** Sees each chore before it runs. */
  readonly onChore?: (chore: AgentStep) => void;
}

/** The write probe's commits since the agent's start, and how long they took together without the standbys. */
export interface ProbeTotals {
  readonly commits: number;
  readonly tookMs: number;
}
