import { formatLsn, type Lsn, parseLsn, present } from "../../../base/mod.ts";

/** A finished base backup. It needs its parent, and the archived WAL from its start to its end. */
export interface BaseBackup {
  readonly id: string;
  /** Given by an operator. */
  readonly name: string | null;
  /** The backup that has the unchanged pages; null for a full backup. */
  readonly parent: string | null;
  readonly member: number;
  /** The incarnation of the data directory that it was copied from. */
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
  readonly parts: number;
  /** The keys of its objects beside the database. A restore does without them, and says so. */
  readonly extras?: readonly string[];
  /** The SHA-256 of its manifest. */
  readonly manifestDigest: string;
  /** Its key was replaced, so no member reads it by itself. */
  readonly hasOldKey?: true;
  /** A failover has discarded WAL before its end. Only its own state can be restored. */
  readonly isAbandoned?: true;
  /** Names a page with a wrong checksum. */
  readonly badPage: string | null;
  /** An operator keeps it for good. */
  readonly isKept?: boolean;
  /** It has passed a test. */
  readonly isTested?: boolean;
  /** Why a test could not restore it. */
  readonly damage?: string | null;
  /** It stays past `keep_for`, with only the WAL that makes it consistent. */
  readonly isStandalone?: true;
}

/** A backup in the target. With what stands here, it can be restored when all other small objects are lost. */
export interface CatalogEntry extends BaseBackup {
  readonly identity: StoredIdentity;
  /** Up to its own timeline. */
  readonly history: WalHistory;
}

/** What is missing or damaged in the target, by what it costs. */
export type Defect =
  & { readonly why: string }
  & (
    | { readonly kind: "backup"; readonly id: string }
    /** It ends with its segment, whose later part PostgreSQL can't read without the start. */
    | { readonly kind: "wal"; readonly fromLsn: Lsn; readonly toLsn: Lsn }
    /** Another object has the same content. */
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

/** WAL that was given up. */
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
    /** Null reads every object, and restores the present. */
    readonly backup: string | null;
    /** Restores a random second of the oldest chain instead of the present. */
    readonly isScheduled?: true;
  };

/** A backup or a test restore. One runs at a time. */
export interface BackupJob {
  /** A backup keeps the ID of its job. */
  readonly id: string;
  readonly task: BackupTask;
  readonly state: "waiting" | "assigned" | "running" | "done" | "failed";
  /** The member that does the work; 0 while the job waits. */
  readonly member: number;
  /** The epoch in which it was requested, and later assigned. */
  readonly epoch: number;
  /** What it does now, or how it ended. */
  readonly text: string;
  readonly createdAtMs: number;
  readonly endedAtMs: number | null;
  /** The test has failed during the restore itself, rather than being cancelled or interrupted. */
  readonly hasFailedRestore?: true;
}

/** What never changes about an archive. Each database gets its own, so none writes over another's. */
export interface ArchiveIdentity {
  /** Its folder in the target. */
  readonly id: string;
  readonly cluster: string;
  readonly target: string;
  /** The ID in the target's marker. */
  readonly marker: string;
  readonly systemId: string;
  readonly major: number;
  /** The IDs of the archives that its cluster has left at major upgrades and their rollbacks. */
  readonly follows: readonly string[];
  /** The archive that its cluster has left for it; null for a cluster's first. */
  readonly origin: Pick<WalArchive, "id" | "closedBy"> | null;
  readonly segmentBytes: number;
  readonly firstLsn: Lsn;
  /** Of its cluster. A restore bootstraps a new one. */
  readonly bootstrappedAtMs: number;
  readonly beganAtMs: number;
}

/** The part of an identity that the target has. */
export type StoredIdentity = Omit<ArchiveIdentity, "firstLsn">;

/** How far an archive is whole. */
export interface ArchivedPosition {
  /** The timeline of the last upload; 0 at first, and after a gap. */
  readonly timeline: number;
  /** The folder of the last upload; empty at first. */
  readonly folder: string;
  readonly lsn: Lsn;
  /** Every commit that was acknowledged before this time is before `lsn`. By the primary's clock. */
  readonly atMs: number;
}

/** One link in the chain that proves ownership of an archive (R50). It is committed before it is written. */
export interface Claim {
  readonly number: number;
  /** Distinguishes two copies of one cluster that have reached the same number. */
  readonly nonce: string;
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
  /** Why the cluster must start another archive. It changes nothing more in this one. */
  readonly closedBy: "recovery" | "lost_claim" | null;
  readonly position: ArchivedPosition;
  /** Why the primary can't upload. */
  readonly trouble: string | null;
  /** Oldest first, like the other lists. */
  readonly gaps: readonly WalGap[];
  readonly backups: readonly BaseBackup[];
  /** Failed, deleted and expired backups whose objects are still to be removed. */
  readonly garbage: readonly string[];
  readonly jobs: readonly BackupJob[];
  readonly abandoned: readonly AbandonedTimeline[];
  /** When the target was last listed and compared with this state. */
  readonly auditedAtMs: number | null;
  /** What that audit could not find or write again. */
  readonly missing: readonly Defect[];
  /** What the last test could not read. */
  readonly damaged: readonly Defect[];
  /** The last test of the whole archive that passed. Without room for a copy it only reads. */
  readonly tested: { readonly atMs: number; readonly tookMs: number; readonly isRestored: boolean } | null;
}

/** An archive that the cluster has left at a major upgrade, or at its rollback. */
export interface FormerArchive extends WalArchive {
  /** Its objects are being removed. */
  readonly isExpired?: true;
}

/** When backups are made, and how long they stay. An interval of 0 means never. */
export interface BackupPolicy {
  readonly uploadIntervalMs: number;
  readonly intervalMs: number;
  /** The intervals are counted from this time after midnight, UTC. */
  readonly startTimeMs: number;
  readonly fullIntervalMs: number;
  readonly testIntervalMs: number;
  readonly auditIntervalMs: number;
  readonly keepForMs: number;
  readonly keepFull: number;
  readonly keepMonthly: number;
}

/** What a member finds at its configured target. */
export type RepositoryReport =
  & { readonly target: string; readonly policy: BackupPolicy; readonly encrypts: boolean }
  & ({ readonly kind: "usable"; readonly marker: string } | { readonly kind: "unusable"; readonly why: string });

/** How far the user's own `archive_command` has come. */
export interface CommandProgress {
  readonly systemId: string;
  /** The newest timeline up to which it has the history files. */
  readonly timeline: number;
  /** The start of the first segment that it lacks. */
  readonly lsn: Lsn;
}

/** A key that proves objects, and encrypts them on request. */
export interface BackupKey {
  /** Each object carries it. It is no secret. */
  readonly id: string;
  readonly secret: string;
}

/** The replicated state of backups. */
export interface ArchiveState {
  /** By member ID. A member without a target is absent. */
  readonly targets: Readonly<Record<number, RepositoryReport>>;
  readonly archive: WalArchive | null;
  /** Oldest first. */
  readonly former: readonly FormerArchive[];
  readonly command: CommandProgress | null;
  /** Oldest first. None is ever dropped, and the last is in use. */
  readonly keys: readonly BackupKey[];
  /** How many keys there were when an operator last showed a copy of all. */
  readonly keptKeys: number;
}

export type KeyChange =
  | {
    readonly type: "keys";
    readonly keys: readonly BackupKey[];
    /** Whether the last of them takes the place of the key in use. */
    readonly replaces: boolean;
    readonly atMs: number;
  }
  | { readonly type: "keys_kept"; readonly ids: readonly string[] };

/** A change that only the open primary may make. */
export type PrimaryArchiveChange =
  | { readonly type: "begin"; readonly identity: ArchiveIdentity; readonly history: WalHistory }
  | { readonly type: "end"; readonly isFollowed?: boolean }
  | { readonly type: "expire"; readonly archive: string }
  | { readonly type: "forget"; readonly archive: string }
  | { readonly type: "command"; readonly progress: CommandProgress | null }
  | { readonly type: "claims_expired"; readonly archive: string; readonly number: number }
  | { readonly type: "claim"; readonly archive: string; readonly claim: Claim }
  | { readonly type: "claim_lost"; readonly archive: string; readonly number: number }
  | { readonly type: "resume"; readonly history: WalHistory }
  | { readonly type: "advance"; readonly archive: string; readonly to: ArchivedPosition }
  | { readonly type: "gap"; readonly archive: string; readonly toLsn: Lsn; readonly why: string }
  | { readonly type: "trouble"; readonly why: string }
  | {
    readonly type: "audit";
    readonly archive: string;
    readonly atMs: number;
    readonly missing: readonly Defect[];
    readonly mended: readonly WalSpan[];
  }
  | { readonly type: "assign" } & Pick<BackupJob, "id" | "member">;

/** WAL between two positions. */
export type WalSpan = Pick<WalGap, "fromLsn" | "toLsn">;

/** What a job has made or found. */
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
  | { readonly type: "removed"; readonly id: string };

/** A change of {@linkcode ArchiveState}. */
export type ArchiveCommand =
  | { readonly type: "target"; readonly member: number; readonly report: RepositoryReport | null }
  | { readonly type: "recover" }
  | (PrimaryArchiveChange & { readonly epoch: number })
  | BackupChange
  | KeyChange;

/** The result of an {@linkcode ArchiveCommand}. */
export type ArchiveResult =
  | { readonly kind: "done"; readonly newestJob: BackupJob | null }
  | { readonly kind: "refused"; readonly why: string };

/** Where a command stands in the Raft log. */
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

/** The timelines that lead to one, oldest first. */
export type WalHistory = readonly {
  readonly timeline: number;
  readonly beginLsn: Lsn;
  readonly beganAtMs?: number;
}[];

/** Parses PostgreSQL's history file of a timeline. */
export function parseWalHistory(timeline: number, text: string): WalHistory {
  const lines = [...text.matchAll(/^\s*(\d+)\s+(\w+\/\w+)(?:\tpgraft (\d+))?/gm)];
  return [...lines.map(([, number]) => Number(number)), timeline].map((one, at) => {
    const [, , lsn = "", time] = lines[at - 1] ?? [];
    return {
      timeline: one,
      beginLsn: parseLsn(lsn) ?? 0,
      ...time && { beganAtMs: Number(time) },
    };
  });
}

/** Writes a history file. PostgreSQL ignores the third column. */
export function formatWalHistory(history: WalHistory): string {
  return history.slice(1).map(({ beginLsn, beganAtMs }, at) => {
    const note = beganAtMs === undefined ? "pgraft" : `pgraft ${beganAtMs}`;
    return `${history[at]?.timeline}\t${formatLsn(beginLsn)}\t${note}\n`;
  }).join("");
}

/** The bytes of a history file. */
export function encodeWalHistory(history: WalHistory): Bytes {
  return new TextEncoder().encode(formatWalHistory(history));
}

/** The history of one of a history's timelines; empty if it has no such timeline. */
export function historyUpTo(history: WalHistory, timeline: number): WalHistory {
  return history.slice(0, history.findIndex((one) => one.timeline === timeline) + 1);
}

/** The newest timeline of a history. */
export function headOfHistory(history: WalHistory): WalHistory[number] {
  return present(history.at(-1), "a timeline");
}

/** Where a history leaves a timeline: infinity for its newest, and 0 for one that it does not contain. */
export function timelineEndLsn(history: WalHistory, timeline: number): Lsn {
  const at = history.findLastIndex((one) => one.timeline === timeline);
  return at < 0 ? 0 : history[at + 1]?.beginLsn ?? Infinity;
}

/** The timeline in the name of a segment's file: that of its last byte. The file also has the bytes before a fork. */
export function timelineOfSegment(history: WalHistory, segment: number, segmentBytes: number): number {
  return present(history.findLast(({ beginLsn }) => beginLsn < (segment + 1) * segmentBytes), "a timeline").timeline;
}

/** Up to where two histories have the same WAL. */
export function sharedWalEnd(one: WalHistory, other: WalHistory): Lsn {
  const common = one.findLast(({ timeline }) => timelineEndLsn(other, timeline) > 0)?.timeline ?? 0;
  return Math.min(timelineEndLsn(one, common), timelineEndLsn(other, common));
}

/**
 * Where backups are kept. Keys consist of letters, digits and `._-`, in parts that `/` separates. An object has 65 MB
 * at most. Each call has a time limit, and rejects with a sentence for an operator.
 */
export interface ObjectStore {
  /** Stores an object unless its key is taken. Either way, the object under that key is then whole and durable. */
  create(key: string, bytes: Bytes): Promise<"created" | "exists">;
  /** Returns null only if the target says that there is no such object. */
  read(key: string): Promise<Bytes | null>;
  /** Returns the sorted names of the objects that are directly in a folder, such as `a/wal`. */
  list(folder: string): Promise<string[]>;
  /** Removes an object if it exists. */
  remove(key: string): Promise<void>;
}

/** Bytes that `fetch` and Web Crypto accept. */
export type Bytes = Uint8Array<ArrayBuffer>;
