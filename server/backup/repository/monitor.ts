/**
 * Keeps a running node connected to its backup repository. The monitor reopens the repository when the settings change,
 * checks it periodically, and reports the result to the cluster. The primary begins an archive only once all nodes
 * report the same marker.
 *
 * @module
 */
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { messageOf, pathExists } from "../../../base/mod.ts";
import {
  ARCHIVES_FOLDER,
  type ArchiveState,
  type BackupPolicy,
  isEncrypting,
  nullIfDamaged,
  oldFormatError,
  type RepositoryReport,
  type WalArchive,
} from "../../../pg/backup/archive/mod.ts";
import { BACKUP_CREDENTIALS_FILE, type BackupSetup, cacheBackupSetup } from "../../platform/config/backup_setup.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { POLICY_SETTINGS } from "../../platform/config/sections/backup.ts";
import { BACKUP_REPOSITORY_SETTING } from "../../platform/config/shared_settings.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import { changesForLocalKeys, type LocalKeys, readLocalKeys } from "../key_files.ts";
import { archivingMembers, type BackupMember } from "../member.ts";
import { BACKUP_SETUP, formatCredentials, localSetup } from "../setup_state.ts";
import { listArchives } from "./archives.ts";
import type { Protection } from "./envelope.ts";
import { missingMarkerError, readMarker } from "./marker.ts";
import {
  accessRepository,
  type BackupRepository,
  createRepositoryMarker,
  openForRestore,
  openRepository,
  probeRepository,
  type RepositoryAccess,
  UnsuitableRepository,
} from "./repository.ts";

const CHECK_INTERVAL_MS = { usable: 60_000, unusable: 2000 };
/** A running job keeps the connection that it started with, so this many connections stay open after changes. */
const MAX_ACCESSES = 16;
const LOG = logger("backup");

/** Whether a repository contains an authentic object of an archive. An unmounted directory has none. */
async function holdsArchive({ store }: BackupRepository, id: string): Promise<boolean> {
  const keys = [`${ARCHIVES_FOLDER}/${id}`];
  for (const folder of [`${id}/history`, `${id}/catalog`]) {
    keys.push(...(await store.list(folder)).map((name) => `${folder}/${name}`));
  }
  for (const key of keys) {
    if (await store.read(key).catch(nullIfDamaged) !== null) return true;
  }
  return false;
}

/**
 * Returns the marker ID that a repository has, or should have because it contains the cluster's archive. Returns null
 * for a new repository. Changes nothing.
 *
 * @throws {Error} If the repository belongs to another cluster, or has lost the archive.
 */
export async function verifyMarker(
  access: RepositoryAccess,
  cluster: string,
  { archive, keys }: ArchiveState,
): Promise<string | null> {
  const { name } = access;
  const marker = await readMarker(access);
  if (marker !== null) {
    if (marker.cluster !== cluster) {
      throw new Error(
        `${name} belongs to the cluster ${marker.cluster}: give this one a directory or prefix of its own`,
      );
    }
    if (archive?.target === name && marker.id !== archive.marker) throw missingMarkerError(name);
    return marker.id;
  }

  for (const id of await listArchives({ store: access.raw })) {
    // Only format 1 has objects directly in this folder.
    if ((await access.raw.list(`${id}/wal`)).length > 0) throw oldFormatError(name);
  }
  if (archive?.target !== name) return null;
  if (await holdsArchive(openForRestore(access, keys), archive.id)) return archive.marker;
  throw missingMarkerError(name);
}

/** Shares permanent S3 credentials from a restore, a file or the environment, so that nodes that join need none. */
async function shareCredentials({ node, settings }: BackupMember, file: string | null): Promise<void> {
  if (node.state(BACKUP_SETUP).fallback !== undefined || !settings.target?.startsWith("s3:")) return;
  const { readS3Credentials } = await import("../storage/s3_credentials.ts");
  const local = await readS3Credentials(file).catch(logAtDebug("No S3 credentials were shared"));
  if (!local || local.sessionToken !== null) return;
  const credentials = formatCredentials(local.accessKeyId, local.secretAccessKey);
  await node.internal.propose(BACKUP_SETUP, { type: "share", credentials });
}

/** One node's view of its repository. */
export class RepositoryMonitor {
  readonly #member: BackupMember;
  /** Outlives the signal of the node, which uploads its last WAL while it stops. */
  readonly #closing = new AbortController();
  /** The connections to the repository. The last has the current settings. */
  readonly #accesses: RepositoryAccess[] = [];
  /** The cluster's settings at the last check. */
  #setup: BackupSetup | null = null;
  #keys: LocalKeys = { stored: [], configured: [] };
  /** Set while the repository is readable. The report says whether it is also writable. */
  #repository: BackupRepository | null = null;
  #report: RepositoryReport | null = null;
  #checking: Promise<void> | null = null;
  #checkedAtMs = -Infinity;

  constructor(member: BackupMember) {
    this.#member = member;
  }

  /** Checks the repository if that is due, and commits the report if it has changed. */
  async run(): Promise<void> {
    const member = this.#member;
    const { id } = member.node;
    await this.#checkIfDue();
    // Share local keys before reporting, so that the primary generates a key only if no node has one.
    for (const change of changesForLocalKeys(member.state().keys, this.#keys)) await member.propose(change);

    if (JSON.stringify(member.state().targets[id] ?? null) === JSON.stringify(this.#report)) return;
    // A node that is still replaying its log must not report on outdated settings.
    await member.ha.confirm();
    if (!this.#isCurrent() || this.#checking) return;
    await member.propose({ type: "target", member: id, report: this.#report });
  }

  /** Returns the repository that holds an archive, even if it is full. Throws if this node can't reach it. */
  async require(archive: WalArchive): Promise<BackupRepository> {
    if (this.#report === null || !this.#isCurrent()) await this.#checkIfDue();
    const repository = this.#repository;
    if (repository?.marker === archive.marker) return repository;
    const name = this.#member.node.nameOf(this.#member.node.id);
    throw new Error(
      this.#report?.kind === "unusable"
        ? this.#report.why
        : `${name} has another target than ${archive.target}: give all members one with pgraft ctl backup setup`,
    );
  }

  close(): void {
    this.#closing.abort();
    for (const access of this.#accesses) access[Symbol.dispose]();
  }

  /** Whether the settings are unchanged since the last check. */
  #isCurrent(): boolean {
    return isDeepStrictEqual(this.#setup, localSetup(this.#member.node));
  }

  async #checkIfDue(): Promise<void> {
    // Check more often while uploads fail, because a lost marker may be the cause.
    const isHealthy = this.#report?.kind === "usable" && !this.#member.state().archive?.trouble;
    const dueMs = this.#checkedAtMs + CHECK_INTERVAL_MS[isHealthy ? "usable" : "unusable"];
    if (this.#isCurrent() && this.#member.node.clock.nowMs() < dueMs) return;
    this.#checking ??= this.#check().finally(() => {
      this.#checking = null;
    });
    await this.#checking;
  }

  async #check(): Promise<void> {
    // A restore has already used the credentials that it left. Any others are shared only once they have worked.
    const restored = join(this.#member.node.config.node.dataDir, BACKUP_CREDENTIALS_FILE);
    if (await pathExists(restored)) await shareCredentials(this.#member, restored);

    const { settings, node } = this.#member;
    const setup = localSetup(node);
    // Save the settings on disk, for restores. A restored cluster may have no repository yet, and then keeps the
    // previous settings so that the restore can be repeated.
    const keepsFormer = settings.target === null && !(BACKUP_REPOSITORY_SETTING in setup.texts);
    if (!keepsFormer && !this.#isCurrent()) await cacheBackupSetup(node.config.node.dataDir, setup);

    if (settings.target === null) {
      this.#repository = null;
      this.#report = null;
    } else {
      const { report, repository } = await this.#inspect(settings.target, settings);
      this.#repository = repository;
      this.#report = report;
    }
    this.#setup = setup;
    this.#checkedAtMs = node.clock.nowMs();
    if (this.#report?.kind === "usable") await shareCredentials(this.#member, settings.s3CredentialsFile);
  }

  /** Opens and tests the repository. Any failure becomes the reason in the report. */
  async #inspect(
    target: string,
    settings: NodeConfig["backup"],
  ): Promise<{ report: RepositoryReport; repository: BackupRepository | null }> {
    const { config, signal } = this.#member.node;
    const keys = Object.keys(POLICY_SETTINGS) as (keyof BackupPolicy)[];
    const policy = Object.fromEntries(keys.map((key) => [key, settings[key]])) as Record<keyof BackupPolicy, number>;
    const configured = { policy, encrypts: settings.encrypt || settings.keyFile !== null };
    let opened: BackupRepository | null = null;
    try {
      this.#keys = await readLocalKeys(config);
      const access = await this.#access(target, settings);
      opened = await this.#open(access, configured.encrypts);
      const isKnownWritable = this.#report?.kind === "usable" && this.#report.marker === opened.marker;
      if (!isKnownWritable) await probeRepository(access);
      return { report: { kind: "usable", target, ...configured, marker: opened.marker }, repository: opened };
    } catch (error) {
      signal.throwIfAborted();
      const why = messageOf(error);
      if (this.#report?.kind !== "unusable") LOG.error("The backup target can't be used", { why });
      // A full repository fails the probe, but must stay open so that expired backups can be deleted from it.
      const repository = error instanceof UnsuitableRepository ? null : opened;
      return { report: { kind: "unusable", target, ...configured, why }, repository };
    }
  }

  async #access(name: string, settings: NodeConfig["backup"]): Promise<RepositoryAccess> {
    const last = this.#accesses.at(-1);
    if (last && JSON.stringify(last.settings) === JSON.stringify(settings)) return last;
    const access = await accessRepository(name, settings, this.#closing.signal);
    this.#accesses.push(access);
    if (this.#accesses.length > MAX_ACCESSES) this.#accesses.shift()?.[Symbol.dispose]();
    return access;
  }

  /** Opens the repository, after writing its marker if it is new or has lost it. */
  async #open(access: RepositoryAccess, encrypts: boolean): Promise<BackupRepository> {
    const member = this.#member;
    const { ha, node: { clusterName } } = member;
    const protection = (): Protection => ({
      keys: member.state().keys,
      encrypts: encrypts || isEncrypting(member.state(), archivingMembers(ha.state())),
      waivers: null,
    });
    const existing = await openRepository(access, protection);
    if (existing?.cluster === clusterName && existing.marker === member.state().archive?.marker) return existing;

    if (existing === null) await this.#writeMarker(access);
    else await verifyMarker(access, clusterName, member.state());

    const repository = existing ?? await openRepository(access, protection);
    if (repository?.cluster !== clusterName) throw missingMarkerError(access.name);
    return repository;
  }

  /** Marks a new repository, or restores the marker of one that still contains the cluster's archive. */
  async #writeMarker(access: RepositoryAccess): Promise<void> {
    const member = this.#member;
    const { clusterName } = member.node;
    // With an outdated state, an unmounted directory could be mistaken for a new repository.
    await member.ha.confirm();
    const marker = await verifyMarker(access, clusterName, member.state());
    if (member.settings.target !== access.name) throw new Error("The backup target has just been changed");
    await probeRepository(access);

    const { archive } = member.state();
    if (marker === null) {
      await createRepositoryMarker(access, clusterName);
    } else if (marker === archive?.marker) {
      await createRepositoryMarker(access, clusterName, archive);
      LOG.warning("The backup target had lost its marker, which is written again");
    }
  }
}
