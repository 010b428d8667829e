/**
 * Restores a point in time into a temporary instance beside a running node. To save time and disk space it can restore
 * a single database, and it can find the moment before a table was dropped.
 *
 * @module
 */
import { formatLsn, plainTextLog } from "../../../base/mod.ts";
import { findTableDrops, type RestoreTarget, type TableDrop } from "../../../pg/backup/archive/mod.ts";
import {
  type BackupManifest,
  checkDestination,
  readPlannedManifest,
  removeTemporaryInstance,
  restoreDatabase,
  type TemporaryServerOptions,
} from "../../../pg/backup/postgres/mod.ts";
import { databaseOfMainFork, DataDir } from "../../../pg/instance/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { instanceOptions } from "../../postgres/options.ts";
import { readRestoreKeys } from "../key_files.ts";
import { accessRepository } from "../repository/repository.ts";
import { lockRestore, requireScratchDirectory, temporaryDestinationOf } from "../scratch_directories.ts";
import type { RestoreChoice } from "./archive_search.ts";
import { binariesOfMajor } from "./backup_binaries.ts";
import { findRestorePlan, type FoundPlan } from "./find_plan.ts";
import { findDroppedTable, hideOtherDatabases, type TableName } from "./restored_catalog.ts";
import { describeState } from "./summary.ts";

/** Limits the search for a dropped table, because each false match costs a complete restore. */
const MAX_RESTORES = 5;
/** Recovery connects to `postgres`, and replaying CREATE DATABASE may copy a template. */
const ALWAYS_RESTORED: readonly string[] = ["postgres", "template0", "template1"];

/** What to restore into a temporary instance. */
export interface TemporaryInstanceOptions extends RestoreChoice {
  /** The directory for the instance, instead of `scratch_dir`. */
  readonly dir?: string | null;
  /** The only database that is needed. */
  readonly database?: string | null;
  /** Stops before the last commit that dropped this table. `to` then only chooses the archive. */
  readonly beforeDrop?: TableName | null;
  readonly isDryRun: boolean;
  readonly signal: AbortSignal;
  readonly onProgress: (text: string) => void;
}

/** The outcome of a restore. The description tells the operator which state was reached. */
export type TemporaryRestoreResult =
  | { readonly kind: "restored"; readonly description: string; readonly database?: string; readonly table?: string }
  | { readonly kind: "dry_run" };

function oidOfDatabase({ databaseNames }: BackupManifest, name: string): string | undefined {
  return Object.keys(databaseNames).find((oid) => databaseNames[oid] === name);
}

/** Returns the OIDs of the databases whose tables need not be restored if only one database is wanted. */
function skippableDatabases(manifest: BackupManifest, wanted: string): string[] {
  // A database that is newer than the backup may have any other as its template, so then none is skipped.
  if (oidOfDatabase(manifest, wanted) === undefined) return [];
  return Object.entries(manifest.databaseNames)
    .filter(([, name]) => name !== wanted && !ALWAYS_RESTORED.includes(name))
    .map(([oid]) => oid);
}

/** Whether a drop is known to be in another database. That requires both databases to be in the backup. */
function isInOtherDatabase(manifest: BackupManifest, { databaseOid }: TableDrop, wanted: string): boolean {
  const droppedIn = manifest.databaseNames[databaseOid];
  return droppedIn !== undefined && droppedIn !== wanted && oidOfDatabase(manifest, wanted) !== undefined;
}

/** A temporary data directory, with the repository connection and the lock that it needs. Disposal removes it. */
export class TemporaryInstance implements AsyncDisposable {
  private constructor(
    readonly destination: TemporaryServerOptions,
    readonly superuser: string,
    private readonly options: TemporaryInstanceOptions,
    private readonly findPlan: (to: RestoreTarget) => Promise<FoundPlan>,
    /** The plan for `options.to`. The search for a dropped table reads its WAL, and then makes further plans. */
    private readonly initial: FoundPlan,
    private readonly resources: DisposableStack,
  ) {}

  /** Finds the archive, the binaries and the directory. Nothing is restored yet. */
  static async prepare(config: NodeConfig, options: TemporaryInstanceOptions): Promise<TemporaryInstance> {
    const { backup, postgresql } = config;
    const { signal, onProgress, dir } = options;
    if (!postgresql.managed) throw new Error("Cannot restore on a witness. Run the command on a database node");
    if (backup.repository === null) {
      throw new Error("No backup repository is configured on this node. Run pgraft ctl backup setup REPOSITORY");
    }

    using resources = new DisposableStack();
    const keys = await readRestoreKeys(config);
    const access = resources.use(await accessRepository(backup.repository, backup, signal, onProgress));
    const findPlan = (to: RestoreTarget): Promise<FoundPlan> => findRestorePlan(access, keys, { ...options, to });
    const initial = await findPlan(options.to);
    const { major, superuser } = await readPlannedManifest(initial.plan);
    const binaries = await binariesOfMajor(config, major);

    // Unlike createInstance(), this writes none of the running node's files.
    const data = await DataDir.open(instanceOptions(config, { binaries, log: plainTextLog(onProgress) }));
    const withScratchDir = { ...config, backup: { ...backup, scratchDir: dir ?? backup.scratchDir } };
    const destination = {
      ...await temporaryDestinationOf(withScratchDir, { instance: { data }, binaries }, "preview"),
      signal,
      onProgress,
    };
    await lockRestore(destination, resources);
    await requireScratchDirectory(destination);
    return new TemporaryInstance(destination, superuser, options, findPlan, initial, resources.move());
  }

  async [Symbol.asyncDispose](): Promise<void> {
    // The lock is released only after the removal, even if that fails.
    using _resources = this.resources;
    await removeTemporaryInstance(this.destination.dataDir);
  }

  /** Restores the instance and leaves it shut down. */
  async restore(): Promise<TemporaryRestoreResult> {
    const { beforeDrop } = this.options;
    return beforeDrop ? await this.#restoreBeforeDrop(beforeDrop) : await this.#restorePlan(this.initial);
  }

  /**
   * Restores the state just before a table was dropped. The WAL yields only commits that probably dropped it. So this
   * restores to just before each of them, newest first, until the restored catalog confirms the table's identity.
   */
  async #restoreBeforeDrop(beforeDrop: TableName): Promise<TemporaryRestoreResult> {
    const { database = null, signal, onProgress } = this.options;
    const manifest = await readPlannedManifest(this.initial.plan);
    const drops = findTableDrops(this.initial.plan.wal, manifest.major, beforeDrop.name, () => {
      signal.throwIfAborted();
      onProgress(`Searching the WAL for the transaction that dropped ${beforeDrop.name}`);
    });

    let restores = 0;
    for await (const drop of drops) {
      if (database && isInOtherDatabase(manifest, drop, database)) continue;

      const when = `${new Date(drop.atMs).toISOString()} (${formatLsn(drop.lsn)})`;
      if (restores === MAX_RESTORES) {
        throw new Error(
          `Stopped searching at ${when} without finding the transaction that dropped the table. Use --time instead`,
        );
      }
      restores += 1;

      onProgress(`Found a commit at ${when} that probably dropped ${beforeDrop.name}`);
      const plan = await this.findPlan({ kind: "lsn", lsn: drop.lsn });
      const result = await this.#restorePlan(plan);
      if (result.kind === "dry_run") return result;

      const dropped = await findDroppedTable(this, drop, beforeDrop, database);
      if (dropped) {
        const description =
          `Restored to just before the commit at ${when}, which dropped ${dropped.table.sql} in ${dropped.database}`;
        return { kind: "restored", description, database: dropped.database, table: dropped.table.sql };
      }
      onProgress("That commit dropped a different table. Continuing the search");
    }
    const where = database ? ` in ${database}` : "";
    throw new Error(
      `The archive has no commit that dropped ${beforeDrop.name}${where}. Check the table name. ` +
        "If it was dropped before a cluster recovery, restore or major upgrade, select the earlier archive with " +
        "--archive. To recover from TRUNCATE, DELETE or DROP DATABASE, use --time",
    );
  }

  /** Replaces the instance's data with the result of a plan. */
  async #restorePlan({ plan, notes }: FoundPlan): Promise<TemporaryRestoreResult> {
    const { database, isDryRun, onProgress } = this.options;
    for (const note of notes) onProgress(note);
    const manifest = await readPlannedManifest(plan);
    const skippedOids = database ? skippableDatabases(manifest, database) : [];
    const { needed = [], skipped = [] } = Object.groupBy(manifest.files, ({ path }) => {
      const oid = databaseOfMainFork(path);
      return oid !== null && skippedOids.includes(oid) ? "skipped" : "needed";
    });
    const partialManifest = { ...manifest, files: needed };

    await removeTemporaryInstance(this.destination.dataDir);
    await checkDestination(partialManifest, this.destination);
    if (isDryRun) {
      onProgress("Dry run: the backup can be restored on this node.");
      return { kind: "dry_run" };
    }

    let state = await restoreDatabase(plan, partialManifest, this.destination, skipped);
    if (database) {
      const restoredOid = await hideOtherDatabases(this, database);
      // If the name now belongs to another database, its files may be among those that were skipped.
      const hasChangedOid = restoredOid !== oidOfDatabase(manifest, database);
      if (hasChangedOid && skippedOids.length > 0) {
        onProgress(`Database ${database} was created or renamed after the backup. Restoring all databases`);
        await removeTemporaryInstance(this.destination.dataDir);
        state = await restoreDatabase(plan, manifest, this.destination);
      }
    }
    return { kind: "restored", description: describeState(state, plan) };
  }
}
