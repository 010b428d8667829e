/**
 * The replicated state of backups, and the commands that change it.
 *
 * These types are stored in the Raft log, in snapshots and partly in the repository, so their field names are a
 * persisted format. In them, `target` means the backup repository.
 *
 * Times are Unix milliseconds.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import type { WalHistory } from "./history.ts";

/** A finished base backup. It needs its parent, and the archived WAL from its start to its end. */
export interface BaseBackup {
  readonly id: string;
  /** An optional name, chosen by an operator. */
  readonly name: string | null;
  /** The backup that has the unchanged pages; null for a full backup. */
  readonly parent: string | null;
  /** The ID of the node that took the backup. */
  readonly member: number;
  /** Identifies the data directory that was backed up. It changes when a node's directory is replaced. */
  readonly incarnation: number;
  readonly timeline: number;
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
  /** The folder in which its WAL starts, or an earlier one. */
  readonly walFolder: string;
  readonly startedAtMs: number;
  readonly endedAtMs: number;
  readonly databaseBytes: number;
  readonly storedBytes: number;
  /** The number of objects that hold the contents of its files. */
  readonly parts: number;
  /** The keys of additional objects, such as the key-value store. If they are lost, a restore only warns. */
  readonly extras?: readonly string[];
  /** The SHA-256 of its manifest. */
  readonly manifestDigest: string;
  /** Its key has been rotated out, so it is read only at an operator's request. */
  readonly hasOldKey?: true;
  /** A failover has discarded WAL before its end. Only its own state can be restored. */
  readonly isAbandoned?: true;
  /** Describes the first page with a wrong checksum, if there was one. */
  readonly badPage: string | null;
  /** An operator keeps it permanently. */
  readonly isKept?: boolean;
  /** It has passed a test. */
  readonly isTested?: boolean;
  /** Why a test could not restore it. */
  readonly damage?: string | null;
  /** It stays past `keep_for`, with only the WAL that makes it consistent. */
  readonly isStandalone?: true;
}

/** A backup's record in the repository. It is self-contained, so a restore survives the loss of other metadata. */
export interface CatalogEntry extends BaseBackup {
  readonly identity: StoredIdentity;
  /** The timeline history, up to the backup's timeline. */
  readonly history: WalHistory;
}

/** A backup that is kept permanently, as the repository shows it. */
export type KeptBackup = Pick<BaseBackup, "id" | "name">;

/** A missing or damaged object, classified by what can no longer be restored. */
export type Defect =
  & { readonly why: string }
  & (
    | { readonly kind: "backup"; readonly id: string }
    /** The range extends to the end of a segment, because PostgreSQL can't read a segment without its start. */
    | { readonly kind: "wal"; readonly fromLsn: Lsn; readonly toLsn: Lsn }
    /** A redundant object. Everything can still be restored. */
    | { readonly kind: "copy" }
  );

/** Archived WAL that a failover has left behind. */
export interface AbandonedTimeline {
  readonly timeline: number;
  readonly forkLsn: Lsn;
  readonly endLsn: Lsn;
  /** It has the commits up to this time. */
  readonly atMs: number;
}

/** A range of WAL that the primary could not archive, and has skipped. */
interface WalGap {
  readonly fromLsn: Lsn;
  readonly toLsn: Lsn;
  /** The last time before it that can be restored. */
  readonly afterMs: number;
  readonly why: string;
}

/** What a job does. An incremental backup is full if there is nothing to build on. */
export type BackupTask =
  | {
    readonly kind: "full" | "incremental";
    readonly name: string | null;
    readonly isKept?: boolean;
  }
  | {
    readonly kind: "test";
    /** The backup to restore. With null, the test verifies every object and restores the latest state. */
    readonly backup: string | null;
    /** Restores a random time within the oldest chain instead of the latest state. */
    readonly isScheduled?: true;
  };

/** A backup or a test restore. One runs at a time. */
export interface BackupJob {
  /** A backup keeps the ID of its job. */
  readonly id: string;
  readonly task: BackupTask;
  readonly state: "waiting" | "assigned" | "running" | "done" | "failed";
  /** The node that does the work; 0 while the job waits. */
  readonly member: number;
  /** The epoch in which it was requested, and later assigned. */
  readonly epoch: number;
  /** The current progress, or the final result. */
  readonly text: string;
  readonly createdAtMs: number;
  readonly endedAtMs: number | null;
  /** The test has failed during the restore itself, rather than being cancelled or interrupted. */
  readonly hasFailedRestore?: true;
}

/** Where a repository is. A copy of a repository has the same marker, but another location. */
export interface RepositoryLocation {
  readonly target: string;
  /** The S3 service, if it is not AWS. Two services may have buckets of one name. */
  readonly endpoint?: string | undefined;
}

/** What an archive begins with. Each database gets its own, so none writes over another's. */
export interface ArchiveIdentity extends RepositoryLocation {
  /** Its folder in the repository. */
  readonly id: string;
  readonly cluster: string;
  /** The ID in the marker object, which identifies the repository. */
  readonly marker: string;
  /** The host of the primary that began it. Copies of a cluster have the same cluster and node names. */
  readonly host?: string | undefined;
  readonly systemId: string;
  readonly major: number;
  /** The IDs of the archives that its cluster has left at major upgrades and their rollbacks. */
  readonly follows: readonly string[];
  /** The archive that the cluster wrote to before this one; null for a cluster's first. */
  readonly origin: Pick<WalArchive, "id" | "closedBy"> | null;
  readonly segmentBytes: number;
  readonly firstLsn: Lsn;
  /** When the cluster was bootstrapped. A restore bootstraps a new cluster. */
  readonly bootstrappedAtMs: number;
  readonly beganAtMs: number;
}

/** The part of an identity that never changes, and that the repository has. */
export type StoredIdentity = Omit<ArchiveIdentity, "firstLsn" | keyof RepositoryLocation>;

/** The position up to which WAL has been archived. */
export interface ArchivedPosition {
  /** The timeline of the last upload; 0 at first, and after a gap. */
  readonly timeline: number;
  /** The folder of the last upload; empty at first. */
  readonly folder: string;
  readonly lsn: Lsn;
  /** Every commit that was acknowledged before this time is before `lsn`. By the primary's clock. */
  readonly atMs: number;
}

/**
 * A numbered object by which a cluster proves that it owns an archive. Only one writer can create each number, which
 * exposes a clone booted from a disk snapshot (R50 in docs/internals/rules.md). A claim is committed before it is
 * written.
 */
export interface Claim {
  readonly number: number;
  /** Distinguishes two copies of one cluster that have reached the same number. */
  readonly nonce: string;
}

/** An archive in the repository that is neither the cluster's current nor a former one. It never expires. */
export interface OtherArchive {
  readonly id: string;
  /** When, where and why it was started, as a phrase that begins with "started". */
  readonly origin: string;
  /** It was started after the cluster's own, and so by another cluster. */
  readonly isNewer: boolean;
  readonly kept: readonly KeptBackup[];
}

/** The archive that the cluster writes to. */
export interface WalArchive extends ArchiveIdentity {
  /** The epoch whose history the position is on. Only its primary may change the archive; 0 once that is closed. */
  readonly epoch: number;
  readonly history: WalHistory;
  /** The last committed claim. All earlier ones were written. */
  readonly claim: Claim;
  /** The claims up to this number have been deleted. */
  readonly expiredClaims: number;
  /** The first claim after the last move to a copy of the repository. Absent if there was no move. */
  readonly movedAtClaim?: number | undefined;
  /** Why the cluster must start another archive. It changes nothing more in this one. */
  readonly closedBy: "recovery" | "lost_claim" | null;
  readonly position: ArchivedPosition;
  /** The current WAL upload error; null while uploads succeed. */
  readonly trouble: string | null;
  /** Oldest first, like the other lists. */
  readonly gaps: readonly WalGap[];
  readonly backups: readonly BaseBackup[];
  /** Failed, deleted and expired backups whose objects are still to be removed. */
  readonly garbage: readonly string[];
  readonly jobs: readonly BackupJob[];
  readonly abandoned: readonly AbandonedTimeline[];
  /** When the repository was last listed and compared with this state. A move resets it. */
  readonly auditedAtMs: number | null;
  /** What that audit found missing and could not repair. */
  readonly missing: readonly Defect[];
  /** The other archives that it found, oldest first. */
  readonly others?: readonly OtherArchive[] | undefined;
  /** What the last test could not read. */
  readonly damaged: readonly Defect[];
  /** The last successful full test. If disk space was short, it has only verified the objects. */
  readonly tested: { readonly atMs: number; readonly tookMs: number; readonly isRestored: boolean } | null;
}

/** An archive that the cluster has left at a major upgrade, or at its rollback. */
export interface FormerArchive extends WalArchive {
  /** Its objects are being removed. */
  readonly isExpired?: true;
}

/** When backups are created, and how long they stay. An interval of 0 means never. */
export interface BackupPolicy {
  readonly uploadIntervalMs: number;
  readonly intervalMs: number;
  /** The intervals are counted from this time after midnight, UTC. */
  readonly startTimeMs: number;
  readonly fullIntervalMs: number;
  readonly testIntervalMs: number;
  readonly auditIntervalMs: number;
  /** How far back point-in-time recovery must reach. */
  readonly keepForMs: number;
  /** The minimum number of full backups to retain. */
  readonly keepFull: number;
  /** For how many calendar months the first full backup of each is retained. */
  readonly keepMonthly: number;
}

/** A node's backup settings, and the result of its last check of the repository. */
export type RepositoryReport =
  & RepositoryLocation
  & { readonly policy: BackupPolicy; readonly encrypts: boolean }
  & ({ readonly kind: "usable"; readonly marker: string } | { readonly kind: "unusable"; readonly why: string });

/** The progress of the user's own `archive_command`. */
export interface CommandProgress {
  readonly systemId: string;
  /** The newest timeline up to which the history files are archived. */
  readonly timeline: number;
  /** The start of the first segment that is not archived. */
  readonly lsn: Lsn;
}

/** A key that authenticates objects, and optionally encrypts them. */
export interface BackupKey {
  /** A public identifier, stored in each object that uses the key. */
  readonly id: string;
  readonly secret: string;
}

/** The replicated state of backups. */
export interface ArchiveState {
  /** By node ID. A node without a repository is absent. */
  readonly targets: Readonly<Record<number, RepositoryReport>>;
  readonly archive: WalArchive | null;
  /** Oldest first. */
  readonly former: readonly FormerArchive[];
  /** The progress of the user's `archive_command`, if any. */
  readonly command: CommandProgress | null;
  /** Oldest first. None is ever dropped, and the last is in use. */
  readonly keys: readonly BackupKey[];
  /** How many keys there were when an operator last confirmed a copy of them. */
  readonly keptKeys: number;
}

/** Adds keys to the ring, or confirms that an operator holds a copy of it. */
export type KeyChange =
  | {
    readonly type: "keys";
    readonly keys: readonly BackupKey[];
    /** Whether the last of them takes the place of the key in use. */
    readonly replaces: boolean;
    readonly atMs: number;
  }
  | { readonly type: "keys_kept"; readonly ids: readonly string[] };

/** What a copy of the repository still has, although the cluster has deleted it since. */
export type Leftovers = Pick<WalArchive, "garbage" | "expiredClaims">;

/** Names the archive and the location that a report is about. It is refused once either has changed. */
interface ReportedLocation extends Pick<WalArchive, "movedAtClaim"> {
  readonly archive: string;
}

/** A change that only the open primary may make. */
export type PrimaryArchiveChange =
  /** Starts a new archive, which replaces the current one. */
  | { readonly type: "begin"; readonly identity: ArchiveIdentity; readonly history: WalHistory }
  /** Stops archiving. With `isFollowed`, as after a major upgrade, the archive becomes a former one. */
  | { readonly type: "end"; readonly isFollowed?: boolean }
  /** Starts the removal of a former archive. */
  | { readonly type: "expire"; readonly archive: string }
  /** Drops a former archive from the state. */
  | { readonly type: "forget"; readonly archive: string }
  /** Records the progress of the user's `archive_command`. */
  | { readonly type: "command"; readonly progress: CommandProgress | null }
  /** Reports that the claims up to this number have been deleted. */
  | { readonly type: "claims_expired"; readonly archive: string; readonly number: number }
  /** Commits the next claim. */
  | { readonly type: "claim"; readonly archive: string; readonly claim: Claim }
  /** Closes the archive, because another cluster has taken this claim. */
  | { readonly type: "claim_lost"; readonly archive: string; readonly number: number }
  /** Continues the archive in a copy of its repository. */
  | { readonly type: "move"; readonly archive: string; readonly atMs: number } & RepositoryLocation & Leftovers
  /** Takes the archive over in a new epoch. */
  | { readonly type: "resume"; readonly history: WalHistory }
  /** Reports that the WAL up to a position is durably archived. */
  | { readonly type: "advance"; readonly to: ArchivedPosition } & ReportedLocation
  /** Skips WAL that can't be archived. */
  | { readonly type: "gap"; readonly archive: string; readonly toLsn: Lsn; readonly why: string }
  /** Reports why uploads fail. The next `advance` clears it. */
  | { readonly type: "trouble"; readonly why: string }
  | ReportedLocation & {
    readonly type: "audit";
    readonly atMs: number;
    readonly missing: readonly Defect[];
    /** The WAL that the audit has uploaded again. */
    readonly reuploaded: readonly WalSpan[];
    readonly others?: readonly OtherArchive[];
  }
  /** Assigns the waiting job to a node. */
  | { readonly type: "assign" } & Pick<BackupJob, "id" | "member">;

/** WAL between two positions. */
export type WalSpan = Pick<WalGap, "fromLsn" | "toLsn">;

/** The result of a successful job. */
export type JobResult =
  | { readonly kind: "backup"; readonly backup: BaseBackup }
  | { readonly kind: "test"; readonly passed: readonly string[]; readonly isRestored: boolean };

/** A failed test restore. */
export interface JobFault {
  /** The backups with a missing object or a wrong checksum. Empty if the restore has failed for another reason. */
  readonly damaged: readonly string[];
}

/** A change of jobs and backups. */
export type BackupChange =
  | { readonly type: "request"; readonly task: BackupTask; readonly atMs: number }
  | { readonly type: "progress"; readonly id: string; readonly text: string }
  /** Reports the result of verifying every object. */
  | { readonly type: "read"; readonly id: string; readonly damaged: readonly Defect[] }
  | {
    readonly type: "finish";
    readonly id: string;
    readonly text: string;
    readonly atMs: number;
    readonly result: JobResult;
  }
  | {
    readonly type: "fail";
    readonly id: string;
    readonly text: string;
    readonly atMs: number;
    readonly fault?: JobFault;
  }
  | { readonly type: "delete"; readonly ids: readonly string[] }
  /** Lets the WAL after these backups expire. */
  | { readonly type: "trim"; readonly ids: readonly string[] }
  | { readonly type: "keep"; readonly id: string; readonly isKept: boolean }
  /** Reports that a deleted backup's objects have been removed. */
  | { readonly type: "removed"; readonly id: string };

/** A change of {@linkcode ArchiveState}. */
export type ArchiveCommand =
  /** Records a node's repository settings; null if it has no repository. */
  | { readonly type: "target"; readonly member: number; readonly report: RepositoryReport | null }
  /** Closes the archive, because disaster recovery has started a new Raft history. */
  | { readonly type: "recover" }
  | (PrimaryArchiveChange & { readonly epoch: number })
  | BackupChange
  | KeyChange;

/** The result of an {@linkcode ArchiveCommand}. */
export type ArchiveResult =
  | { readonly kind: "done"; readonly newestJob: BackupJob | null }
  | ArchiveRefusal;

export type ArchiveRefusal = { readonly kind: "refused"; readonly why: string };

/** The context of the Raft log entry that carries a command. */
export interface ArchiveEntry {
  readonly index: number;
  /** 0 while no primary is open. */
  readonly openEpoch: number;
}

/** The state of a cluster that has never archived. */
export const NO_ARCHIVE: ArchiveState = {
  targets: {},
  archive: null,
  former: [],
  command: null,
  keys: [],
  keptKeys: 0,
};
