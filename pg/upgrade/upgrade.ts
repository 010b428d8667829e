/**
 * One node's steps in an in-place major upgrade. pg/policy decides when each step runs.
 *
 * Every node runs `prepare()` while clients are still served. With the servers stopped, the primary builds its new data
 * directory with `run()`, and each standby builds its own with `link()`, from what the primary's `send()` streams. Up
 * to here `discard()` undoes everything. After the cluster has committed the upgrade, `swap()` and `usePrograms()`
 * switch to the new version. `analyze()` and `dropFormer()` complete it.
 *
 * The rehearsal is a trial run of pg_upgrade on a copy of the catalogs. R44 in docs/internals/rules.md describes how
 * the nodes coordinate.
 *
 * @module
 */
import { messageOf, nullIf, pathExists, present } from "../../base/mod.ts";
import type { Programs, UpgradeRequest } from "../cluster/mod.ts";
import {
  type Binaries,
  type Connections,
  type DataDir,
  findBinaries,
  findCheckpointMismatch,
  findRememberedBinaries,
  InstanceError,
  rememberBinaries,
  type ShutdownCheckpoint,
  type Wal,
} from "../instance/mod.ts";
import { type DatabaseInventory, DATABASES, queryNames, readInventory } from "./catalog.ts";
import { type StagedFiles, UpgradeDirectories } from "./directories.ts";
import {
  noteLostFiles,
  noteLostReplication,
  noteOutdatedExtensions,
  noteSettingChanges,
  noteUnarchivedWal,
} from "./notes.ts";
import { runPgUpgrade, type UpgradeContext } from "./pg_upgrade.ts";
import {
  checkConsumersKeepUp,
  checkDiskSpace,
  checkHardLinks,
  checkLinkedStorage,
  checkNestedStorage,
  checkPrograms,
  checkSlotsAreActive,
  checkSubscriptions,
  checkTablespaces,
  checkUpgradeRequest,
} from "./preflight.ts";
import { syncFileSystems } from "./programs.ts";
import { initializeNewDirectory, rehearse, tryHbaRules, tryNewVersion } from "./rehearsal.ts";
import { analyzeAllDatabases, analyzePartitionedTables } from "./statistics.ts";
import { receiveUpgrade, upgradeFrames } from "./stream.ts";

/** The result of a node's preflight checks and rehearsal. */
export interface Preparation {
  /** The new major version. */
  readonly major: number;
  /** How long pg_upgrade took in the rehearsal; null on a standby. */
  readonly rehearsalMs: number | null;
  readonly hasChecksums?: boolean;
  readonly notes: readonly string[];
}

/** The agent's interface to the local part of a major upgrade. */
export class MajorUpgrade {
  readonly #directories: UpgradeDirectories;
  /** The relations as of the last `prepare()`, for error messages while the server is stopped. */
  #relationNames: DatabaseInventory["relations"] = "";

  constructor(
    private readonly data: DataDir,
    private readonly connections: Connections,
    private readonly wal: Wal,
  ) {
    this.#directories = new UpgradeDirectories(data, wal);
  }

  /** The on-disk state, and the major version of the programs in use. It does no I/O. */
  view(): StagedFiles & { readonly major: number } {
    return { ...this.#directories.state, major: this.data.options.binaries.major };
  }

  /** At startup, terminates programs that the previous agent left running, and restores the old directory. */
  recover(): Promise<void> {
    return this.#directories.recover();
  }

  /**
   * Checks the new version against this node's data and configuration. The primary also rehearses, and leaves an empty
   * new directory for `run()`.
   *
   * @throws {Error} With the first blocker.
   */
  async prepare(
    request: UpgradeRequest,
    { isPrimary }: { readonly isPrimary: boolean },
    signal: AbortSignal,
  ): Promise<Preparation> {
    const { data } = this;
    const oldBinaries = data.options.binaries;
    const newBinaries = await findBinaries(request.to.binDir, request.to.major);
    const context = this.#context(request, newBinaries, signal);
    await checkPrograms(oldBinaries, newBinaries);

    // Remove the leftovers of an earlier attempt or upgrade.
    await this.discard();
    await this.dropFormer();

    const inventory = await readInventory(this.connections);
    this.#relationNames = inventory.relations;
    await checkTablespaces(context);
    await checkLinkedStorage(context);
    await checkDiskSpace(context, inventory);
    await checkSubscriptions(context);
    await checkUpgradeRequest(context, request);

    // Record where both versions are installed, so that later steps find them even after a restart of the agent.
    await rememberBinaries(data.runDir, oldBinaries);
    await rememberBinaries(data.runDir, newBinaries);

    // The remaining checks work in the staging directory.
    await this.#directories.createStaging();
    await checkHardLinks(context);
    await checkNestedStorage(context);

    await initializeNewDirectory(context, request);
    const newDefaults = await tryNewVersion(context, inventory);
    await tryHbaRules(context);

    const { hasChecksums } = present(await data.control(), "the pg_control of a running server");
    const notes = [...await noteLostFiles(context), ...await noteLostReplication(context, { isPrimary })];
    if (!isPrimary) {
      // A standby receives its new directory from the primary.
      await this.discard();
      return { major: newBinaries.major, rehearsalMs: null, hasChecksums, notes };
    }

    await checkSlotsAreActive(context);
    notes.push(...await noteSettingChanges(context, newDefaults));
    const { rehearsalMs, warnings } = await rehearse(context, inventory);
    notes.push(...warnings);

    // The rehearsal has consumed the new directory.
    // Run initdb again and flush the rehearsal's writes now, so that neither adds to the downtime.
    await initializeNewDirectory(context, request);
    await syncFileSystems(this.#directories.newDir);
    await checkConsumersKeepUp(context);
    return { major: newBinaries.major, rehearsalMs, hasChecksums, notes };
  }

  /** Runs pg_upgrade on the stopped primary. The old directory stays usable, and only gains a few WAL records. */
  async run(request: UpgradeRequest, signal: AbortSignal): Promise<void> {
    const directories = this.#directories;
    this.data.requireStopped("upgrade");
    if (!await pathExists(directories.newDir)) {
      throw new Error("The data directory prepared for the new version is missing");
    }

    const context = this.#context(request, await this.#findPrograms(request.to), signal);
    // The configuration may have changed since `prepare()` copied it.
    await directories.copyConfiguration(request);
    await directories.withoutStandbySignal(() => runPgUpgrade(context, "real", this.#relationNames));
    await directories.markLinked();
  }

  /** Streams the new directory for a standby's `link()`; null unless it is complete. */
  send(): ReadableStream<Uint8Array<ArrayBuffer>> | null {
    const { state, newDir } = this.#directories;
    if (state.linked === null) return null;
    return ReadableStream.from(upgradeFrames(this.data.path, newDir));
  }

  /**
   * Builds a standby's new directory from the primary's stream and its own relation files. The standby must have
   * stopped exactly at the primary's shutdown checkpoint, because nothing else proves that the rows are equal.
   */
  async link(
    checkpoint: ShutdownCheckpoint,
    systemId: string,
    openStream: () => AsyncIterable<Uint8Array>,
    request: UpgradeRequest,
  ): Promise<void> {
    const mismatch = await findCheckpointMismatch(this.data, this.wal, checkpoint);
    if (mismatch !== null) {
      throw new Error(`Could not verify that the standby has all of the primary's data: ${mismatch}`);
    }

    const directories = this.#directories;
    await directories.discard();
    await directories.createForStandby();
    await receiveUpgrade(this.data.path, directories.newDir, systemId, openStream());
    await directories.copyConfiguration(request);
    await directories.markLinked();
  }

  /** Abandons the new directory. The old one is unaffected. */
  discard(): Promise<void> {
    return this.#directories.discard();
  }

  /** Replaces the data directory with the new one. This is irreversible, so the upgrade must be committed. */
  swap(): Promise<void> {
    return this.#directories.swap();
  }

  /** Switches the stopped instance to another version's programs. */
  async usePrograms(programs: Programs): Promise<void> {
    const { options, runDir } = this.data;
    this.data.requireStopped("change of binaries");
    const binaries = await this.#findPrograms(programs);
    await rememberBinaries(runDir, binaries);
    // The options are shared, so this switches every user of the data directory to the new programs.
    options.binaries = binaries;
  }

  /** Rebuilds the planner statistics, and returns notes on what remains for the operator to do. */
  async analyze({ isFirstTry }: { readonly isFirstTry: boolean }, signal: AbortSignal): Promise<string[]> {
    const { data, connections } = this;
    await analyzeAllDatabases(data, { isFirstTry, signal });

    const notes = await noteUnarchivedWal(this.#directories.formerDir);
    for (const database of await queryNames(connections, DATABASES)) {
      await analyzePartitionedTables(connections, database, data.options.binaries.major, signal);
      notes.push(...await noteOutdatedExtensions(connections, database));
    }
    return notes;
  }

  /** Removes the old version's directory that `swap()` has retained. */
  dropFormer(): Promise<void> {
    return this.#directories.dropFormer();
  }

  /** Returns why this node cannot roll back to the old database with this system identifier; null if it can. */
  async findRollbackBlocker(systemId: string | null): Promise<string | null> {
    const state = await this.data.inspect();
    if (state.kind !== "present" || state.systemId !== systemId) {
      return "its old data directory is missing or corrupted";
    }

    const { dir, major } = this.data.options.binaries;
    try {
      await findBinaries(dir, major);
      return null;
    } catch (error) {
      // Whatever keeps the old programs from running blocks the rollback.
      return messageOf(error);
    }
  }

  #context({ trustedOwners = [] }: UpgradeRequest, newBinaries: Binaries, signal: AbortSignal): UpgradeContext {
    const { data, connections } = this;
    return { data, connections, directories: this.#directories, newBinaries, trustedOwners, signal };
  }

  /** Searches the directory that `prepare()` used, then the requested one, then the standard locations. */
  async #findPrograms({ major, binDir }: Programs): Promise<Binaries> {
    const remembered = await findRememberedBinaries(this.data.runDir, major);
    if (remembered !== null) return remembered;

    // The requested directory need not exist on this node. If the last search fails too, its error is reported.
    const requested = await findBinaries(binDir, major).catch(nullIf(InstanceError));
    if (requested !== null) return requested;
    return await findBinaries(null, major);
  }
}
