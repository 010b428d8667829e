/**
 * The `pgraft archive` commands: listing a repository, fetching a WAL file, and exporting a backup. They need only the
 * repository and its keys, so the data stays accessible without a node or PostgreSQL.
 *
 * @module
 */
import { formatLsn, formatRoundedBytes, messageOf } from "../../../base/mod.ts";
import {
  type ArchiveContent,
  type BackupKey,
  describeRestorable,
  type ObjectStore,
  readArchiveContent,
  type RestorePlan,
  type RestoreTarget,
  withKeys,
} from "../../../pg/backup/archive/mod.ts";
import {
  type BackupProgress,
  checkExportDirectories,
  exportBackup,
  mapTablespaces,
  readPlannedManifest,
  readStockWalFile,
} from "../../../pg/backup/postgres/mod.ts";
import { segmentOf, walSegmentName } from "../../../pg/instance/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readConfiguredKeys, readStoredKeys } from "../key_files.ts";
import type { RestoreChoice } from "../repository/archive_search.ts";
import { requireArchives } from "../repository/archives.ts";
import type { Waivers } from "../repository/envelope.ts";
import { findRestorePlan } from "../repository/find_plan.ts";
import { accessRepository, openForRestore, type RepositoryAccess } from "../repository/repository.ts";

/** Where the archives and their keys are. */
export interface ArchiveSource {
  readonly backup: NodeConfig["backup"];
  /** A node's directory, which has its keys. It need not exist. */
  readonly dataDir: string;
  readonly signal: AbortSignal;
}

/** Which archives to read, and what to trust. */
interface ArchiveChoice extends Waivers {
  /** Null for all. */
  readonly archive: string | null;
}

/** One archive, as `pgraft archive list --json` prints it. */
export interface ListedArchive {
  readonly id: string;
  readonly is_readable: boolean;
  /** The name of the cluster that wrote it; null if no backup tells. */
  readonly cluster: string | null;
  /** The times and positions that can be restored, as text. */
  readonly restorable: readonly string[];
  /** The stretches of WAL on the newest history. */
  readonly wal: readonly { readonly start_lsn: string; readonly end_lsn: string; readonly archived_at_ms: number }[];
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
  }[];
  readonly problems: readonly string[];
}

/** Options of {@linkcode exportFromRepository}. */
interface ExportOptions extends Omit<RestoreChoice, "to"> {
  /** Null for the end of the backup. */
  readonly to: RestoreTarget | null;
  /** An absolute path. */
  readonly directory: string;
  readonly tablespaces: ReadonlyMap<string, string>;
  readonly isDryRun: boolean;
  readonly onProgress: (text: string) => void;
}

function accessOf({ backup, signal }: ArchiveSource, onProgress?: BackupProgress): Promise<RepositoryAccess> {
  if (backup.target === null) throw new Error("No target is named: give --target, or set target in [backup]");
  return accessRepository(backup.target, backup, signal, onProgress);
}

async function keysOf({ backup: { keyFile }, dataDir }: ArchiveSource): Promise<readonly BackupKey[]> {
  const stored = await readStoredKeys(dataDir).catch((error) => {
    // A user who supplies a key file need not be allowed to read the node's own.
    if (keyFile !== null && error instanceof Deno.errors.PermissionDenied) return [];
    throw error;
  });
  return withKeys(stored, await readConfiguredKeys(keyFile), { replaces: true });
}

/** The wanted archives of a repository, oldest first. */
async function chooseArchives(
  access: RepositoryAccess,
  source: ArchiveSource,
  choice: ArchiveChoice,
): Promise<{ readonly id: string; readonly store: ObjectStore }[]> {
  const keys = await keysOf(source);
  const repository = openForRestore(access, keys, choice);
  const ids = await requireArchives(access, repository, choice.archive);
  const chosen = choice.archive === null ? ids : [choice.archive];
  return chosen.map((id) => ({ id, store: repository.archive(id) }));
}

function describeContent(content: ArchiveContent): Omit<ListedArchive, "id" | "is_readable"> {
  const { identity, backups, abandoned, refused, wal: { stretches, segmentBytes } } = content;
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
    })),
    problems: refused.map(({ why }) => why),
  };
}

/** Describes a repository's archives, oldest first. One that can't be read does not hide the others. */
export async function listRepository(source: ArchiveSource, choice: ArchiveChoice): Promise<ListedArchive[]> {
  using access = await accessOf(source);
  const listed: ListedArchive[] = [];
  for (const { id, store } of await chooseArchives(access, source, choice)) {
    const empty = {
      id,
      is_readable: true,
      cluster: null,
      restorable: [],
      wal: [],
      abandoned_timelines: [],
      backups: [],
      problems: [],
    };
    try {
      const content = await readArchiveContent(store);
      listed.push(content ? { ...empty, ...describeContent(content) } : empty);
    } catch (error) {
      listed.push({ ...empty, is_readable: false, problems: [messageOf(error)] });
    }
  }
  return listed;
}

/** Returns a segment or a history file. Null only if it is correct for recovery to end without it. */
export async function readWalFile(
  source: ArchiveSource,
  choice: ArchiveChoice,
  name: string,
): Promise<Uint8Array | null> {
  using access = await accessOf(source);
  const archives = await chooseArchives(access, source, choice);
  const ids = archives.map(({ id }) => id).join(", ");
  if (archives.length > 1) throw new Error(`${access.name} has several archives. Choose one with --archive: ${ids}`);
  // Only WAL is needed, so no backup is selected for listing.
  const content = archives[0] && await readArchiveContent(archives[0].store, () => null);
  if (!content) throw new Error(`The archive ${ids} has no finished backup: see pgraft archive list`);
  return await readStockWalFile(content, name);
}

/** Exports a backup in the format of `pg_basebackup`. Returns the lines of a summary. */
export async function exportFromRepository(source: ArchiveSource, options: ExportOptions): Promise<string[]> {
  const { directory: dataDir, from, onProgress } = options;
  using access = await accessOf(source, onProgress);
  const to: RestoreTarget = options.to ?? (from === null ? { kind: "latest" } : { kind: "name", name: from });
  // The backup alone needs none of the WAL after it.
  const allowShort = options.to === null || options.allowShort === true;
  const planned = await findRestorePlan(access, await keysOf(source), { ...options, to, allowShort });
  for (const note of planned.notes) onProgress(note);

  const { backup } = planned.plan;
  const plan: RestorePlan = options.to ? planned.plan : { ...planned.plan, stop: { kind: "lsn", lsn: backup.endLsn } };
  const manifest = mapTablespaces(await readPlannedManifest(plan), options.tablespaces);
  if (options.isDryRun) {
    await checkExportDirectories(manifest, dataDir);
    return [
      `Dry run: backup ${backup.id} would be written to ${dataDir}, ` +
      `in ${formatRoundedBytes(backup.databaseBytes)} without its WAL.`,
    ];
  }

  const destination = { dataDir, purpose: "node", signal: source.signal, onProgress } as const;
  const { endLsn, newLocations } = await exportBackup(plan, manifest, destination);
  const where = options.to ? "" : ", where the backup ends";
  return [
    `Backup ${backup.id} is in ${dataDir}, with the WAL up to ${formatLsn(endLsn)}${where}.`,
    ...manifest.tablespaces.map(({ location }) => `A tablespace is in ${location}.`),
    ...newLocations.map((location) =>
      `Its WAL makes a tablespace: make the empty directory ${location} before the start.`
    ),
    `PostgreSQL ${manifest.major} can check it with pg_verifybackup, and start on it.`,
  ];
}
