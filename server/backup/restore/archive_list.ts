/**
 * `pgraft archive list`: describes the archives in a repository, and what each of them can restore.
 *
 * @module
 */
import { formatLsn, messageOf } from "../../../base/mod.ts";
import {
  type ArchiveContent,
  describeRestorable,
  type KeptBackup,
  readArchiveContent,
  readKeptBackups,
} from "../../../pg/backup/archive/mod.ts";
import { segmentOf, walSegmentName } from "../../../pg/instance/mod.ts";
import { readOrigins, requireArchives } from "../repository/archives.ts";
import { openForRestore } from "../repository/repository.ts";
import { accessSource, type ArchiveChoice, type ArchiveSource, readSourceKeys } from "./archive_source.ts";

/** One archive, as `pgraft archive list --json` prints it. */
export interface ListedArchive {
  readonly id: string;
  readonly is_readable: boolean;
  /** The name of the cluster that wrote it; null if the archive has no readable backup. */
  readonly cluster: string | null;
  /** When, where and why it was started, as text. */
  readonly origin: string;
  /** The times and positions that can be restored, as text. */
  readonly restorable: readonly string[];
  /** The contiguous ranges of WAL on the newest timeline and its ancestors. */
  readonly wal: readonly { readonly start_lsn: string; readonly end_lsn: string; readonly archived_at_ms: number }[];
  /** The WAL that former primaries archived beyond the point at which a failover forked from their timeline. */
  readonly abandoned_timelines: readonly {
    readonly timeline: number;
    readonly fork_lsn: string;
    readonly end_lsn: string;
    readonly archived_at_ms: number;
  }[];
  readonly backups: readonly {
    readonly id: string;
    readonly name: string | null;
    readonly parent: string | null;
    readonly timeline: number;
    readonly start_lsn: string;
    readonly end_lsn: string;
    readonly ended_at_ms: number;
    readonly database_bytes: number;
    readonly stored_bytes: number;
    readonly first_wal_file: string;
    readonly is_kept: boolean;
  }[];
  /** Why the archive, or some of its backups, can't be used. */
  readonly problems: readonly string[];
}

function describeContent(
  content: ArchiveContent,
  kept: readonly KeptBackup[],
): Omit<ListedArchive, "id" | "is_readable" | "origin"> {
  const { identity, backups, abandoned, refused } = content;
  const { stretches, segmentBytes } = content.wal;
  return {
    cluster: identity.cluster,
    restorable: describeRestorable(content),
    wal: stretches.map(({ startLsn, endLsn, atMs }) => ({
      start_lsn: formatLsn(startLsn),
      end_lsn: formatLsn(endLsn),
      archived_at_ms: atMs,
    })),
    abandoned_timelines: abandoned.map(({ timeline, forkLsn, endLsn, atMs }) => ({
      timeline,
      fork_lsn: formatLsn(forkLsn),
      end_lsn: formatLsn(endLsn),
      archived_at_ms: atMs,
    })),
    backups: backups.map((backup) => ({
      id: backup.id,
      name: backup.name,
      parent: backup.parent,
      timeline: backup.timeline,
      start_lsn: formatLsn(backup.startLsn),
      end_lsn: formatLsn(backup.endLsn),
      ended_at_ms: backup.endedAtMs,
      database_bytes: backup.databaseBytes,
      stored_bytes: backup.storedBytes,
      first_wal_file: walSegmentName(backup.timeline, segmentOf(backup.startLsn, segmentBytes), segmentBytes),
      is_kept: kept.some(({ id }) => id === backup.id),
    })),
    problems: refused.map(({ why }) => why),
  };
}

/** Describes a repository's archives, oldest first. One that can't be read does not hide the others. */
export async function listRepository(source: ArchiveSource, choice: ArchiveChoice): Promise<ListedArchive[]> {
  using access = await accessSource(source);
  const listed: ListedArchive[] = [];
  const repository = openForRestore(access, await readSourceKeys(source), choice);
  const ids = await requireArchives(access, repository, choice.archive);
  for (const { id, text } of await readOrigins(repository, ids)) {
    if (choice.archive !== null && id !== choice.archive) continue;
    const store = repository.archive(id);
    const empty = {
      id,
      is_readable: true,
      cluster: null,
      origin: text,
      restorable: [],
      wal: [],
      abandoned_timelines: [],
      backups: [],
      problems: [],
    };
    try {
      const content = await readArchiveContent(store);
      listed.push(content ? { ...empty, ...describeContent(content, await readKeptBackups(store)) } : empty);
    } catch (error) {
      listed.push({ ...empty, is_readable: false, problems: [messageOf(error)] });
    }
  }
  return listed;
}
