/**
 * Keeps a running node connected to its backup repository. The monitor reopens the repository when the settings change,
 * checks it periodically, and reports the result to the cluster. The primary begins an archive only once all nodes
 * report the same marker, the random ID that is stored in a repository to identify it.
 *
 * @module
 */
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { messageOf, pathExists } from "../../../base/mod.ts";
import {
  type BackupPolicy,
  isEncrypting,
  isSameLocation,
  type RepositoryLocation,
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
import { BACKUP_SETUP, formatCredentials, localSetup, locationOf } from "../setup_state.ts";
import { openOrInitRepository } from "./cluster_repository.ts";
import type { Protection } from "./envelope.ts";
import { probeRepository, UnsuitableRepository } from "./probe.ts";
import { accessRepository, type BackupRepository, type RepositoryAccess } from "./repository.ts";

const CHECK_INTERVAL_MS = { usable: 60_000, unusable: 2000 };
/** A running job keeps the connection that it started with, so this many connections stay open after changes. */
const MAX_ACCESSES = 16;
const LOG = logger("backup");

/** Shares permanent S3 credentials from a restore, a file or the environment, so that nodes that join need none. */
async function shareCredentials({ node, settings }: BackupMember, file: string | null): Promise<void> {
  // Only the first offer counts, and none after an operator has set or removed the cluster's credentials.
  const isAlreadyDecided = node.state(BACKUP_SETUP).fallback !== undefined;
  if (isAlreadyDecided || !settings.repository?.startsWith("s3:")) return;

  const { readS3Credentials } = await import("../storage/s3_credentials.ts");
  const local = await readS3Credentials(file).catch(logAtDebug("Could not share the S3 credentials with the cluster"));
  // Credentials with a session token expire, so they are not shared.
  if (!local || local.sessionToken !== null) return;
  const credentials = formatCredentials(local.accessKeyId, local.secretAccessKey);
  await node.internal.propose(BACKUP_SETUP, { type: "share", credentials });
}

function policyOf(settings: NodeConfig["backup"]): BackupPolicy {
  const keys = Object.keys(POLICY_SETTINGS) as (keyof BackupPolicy)[];
  return Object.fromEntries(keys.map((key) => [key, settings[key]])) as Record<keyof BackupPolicy, number>;
}

function wantsEncryption({ encrypt, keyFile }: NodeConfig["backup"]): boolean {
  return encrypt || keyFile !== null;
}

/** Objects are encrypted if this node or any other asks for it. */
function protectionOf(member: BackupMember, settings: NodeConfig["backup"]): Protection {
  const state = member.state();
  const encrypts = wantsEncryption(settings) || isEncrypting(state, archivingMembers(member.ha.state()));
  return { keys: state.keys, encrypts, waivers: null };
}

/** The result of inspecting a repository. */
interface Inspection {
  /** Says whether the repository is writable. */
  readonly report: RepositoryReport;
  /** Set if the repository is at least readable. */
  readonly repository: BackupRepository | null;
}

/** An open repository, and where it is. */
export interface LocatedRepository {
  readonly repository: BackupRepository;
  readonly location: RepositoryLocation;
}

interface CompletedCheck {
  readonly atMs: number;
  /** The settings that were checked. */
  readonly setup: BackupSetup;
  /** Null if backups are off. */
  readonly inspection: Inspection | null;
}

/** One node's view of its repository. */
export class RepositoryMonitor {
  readonly #member: BackupMember;
  /** Outlives the signal of the node, which uploads its last WAL while it stops. */
  readonly #closing = new AbortController();
  /** The connections to the repository. The last has the current settings. */
  readonly #accesses: RepositoryAccess[] = [];
  #localKeys: LocalKeys = { stored: [], configured: [] };
  #lastCheck: CompletedCheck | null = null;
  /** The check in progress, which concurrent callers share. */
  #checking: Promise<void> | null = null;

  constructor(member: BackupMember) {
    this.#member = member;
  }

  /** Checks the repository if that is due, and commits the report if it has changed. */
  async run(): Promise<void> {
    const member = this.#member;
    const { id } = member.node;
    await this.#refreshIfDue();
    // Share local keys before reporting, so that the primary generates a key only if no node has one.
    for (const change of changesForLocalKeys(member.state().keys, this.#localKeys)) await member.propose(change);

    const committedReport = member.state().targets[id] ?? null;
    if (JSON.stringify(committedReport) === JSON.stringify(this.#report)) return;
    // A node that is still replaying its log must not report on outdated settings.
    await member.ha.confirm();
    // If the settings changed or another check began during that wait, leave the report to the next round.
    if (!this.#hasCheckedSettings() || this.#checking) return;
    await member.propose({ type: "target", member: id, report: this.#report });
  }

  /** Returns the repository that holds an archive, even if it is full. Throws if this node can't reach it. */
  async require(archive: WalArchive): Promise<BackupRepository> {
    const { repository, location } = await this.#requireMarkerOf(archive);
    if (isSameLocation(location, archive)) return repository;
    throw new Error(`The archive has not been moved from ${archive.target} to the configured repository yet`);
  }

  /** Returns the configured repository if it has an archive's marker, but is not where the archive is recorded. */
  copyOf(archive: WalArchive): LocatedRepository | null {
    const opened = this.#hasCheckedSettings() ? this.#openedWithMarkerOf(archive) : null;
    return opened && !isSameLocation(opened.location, archive) ? opened : null;
  }

  /**
   * Like {@linkcode require}, but accepts another location, because a standby may mount the repository at another path
   * than the primary. Use it only to read, or for a job, which a move fails.
   */
  async requireAnyLocation(archive: WalArchive): Promise<BackupRepository> {
    return (await this.#requireMarkerOf(archive)).repository;
  }

  async #requireMarkerOf(archive: WalArchive): Promise<LocatedRepository> {
    if (this.#report === null || !this.#hasCheckedSettings()) await this.#refreshIfDue();
    const opened = this.#openedWithMarkerOf(archive);
    if (opened) return opened;
    if (this.#report?.kind === "unusable") throw new Error(this.#report.why);

    const name = this.#member.node.nameOf(this.#member.node.id);
    throw new Error(
      `${name} is not using the backup repository ${archive.target}. ` +
        "Configure the same repository on all nodes with pgraft ctl backup setup",
    );
  }

  #openedWithMarkerOf({ marker }: WalArchive): LocatedRepository | null {
    const { repository, report } = this.#lastCheck?.inspection ?? {};
    if (!report || repository?.marker !== marker) return null;
    return { repository, location: { target: report.target, endpoint: report.endpoint } };
  }

  close(): void {
    this.#closing.abort();
    for (const access of this.#accesses) access[Symbol.dispose]();
  }

  /** The result of the last check. Null before the first one, and while backups are off. */
  get #report(): RepositoryReport | null {
    return this.#lastCheck?.inspection?.report ?? null;
  }

  /** Whether the settings are unchanged since the last check. */
  #hasCheckedSettings(): boolean {
    return isDeepStrictEqual(this.#lastCheck?.setup, localSetup(this.#member.node));
  }

  #isCheckDue(): boolean {
    if (this.#lastCheck === null || !this.#hasCheckedSettings()) return true;
    // Check more often while uploads fail, because a lost marker may be the cause.
    const uploadFailure = this.#member.state().archive?.trouble;
    const isHealthy = this.#report?.kind === "usable" && !uploadFailure;
    const intervalMs = isHealthy ? CHECK_INTERVAL_MS.usable : CHECK_INTERVAL_MS.unusable;
    return this.#member.node.clock.nowMs() >= this.#lastCheck.atMs + intervalMs;
  }

  async #refreshIfDue(): Promise<void> {
    if (!this.#isCheckDue()) return;
    this.#checking ??= this.#refresh().finally(() => {
      this.#checking = null;
    });
    await this.#checking;
  }

  /** Caches the settings on disk, inspects the repository, and shares credentials that have worked. */
  async #refresh(): Promise<void> {
    // A restore has already used the credentials that it left. Any others are shared only once they have worked.
    const restored = join(this.#member.node.config.node.dataDir, BACKUP_CREDENTIALS_FILE);
    if (await pathExists(restored)) await shareCredentials(this.#member, restored);

    const { settings, node } = this.#member;
    const setup = localSetup(node);
    // Save the settings on disk, for restores. A restored cluster may have no repository yet, and then keeps the
    // previous settings so that the restore can be repeated.
    const isNeverConfigured = settings.repository === null && !(BACKUP_REPOSITORY_SETTING in setup.texts);
    if (!isNeverConfigured && !this.#hasCheckedSettings()) await cacheBackupSetup(node.config.node.dataDir, setup);

    const inspection = settings.repository === null ? null : await this.#inspect(settings.repository, settings);
    this.#lastCheck = { atMs: node.clock.nowMs(), setup, inspection };
    if (this.#report?.kind === "usable") await shareCredentials(this.#member, settings.s3CredentialsFile);
  }

  /** Opens and tests the repository. Any failure becomes the reason in the report. */
  async #inspect(
    target: string,
    settings: NodeConfig["backup"],
  ): Promise<Inspection> {
    const { config, signal } = this.#member.node;
    const configured = {
      ...locationOf(target, settings),
      policy: policyOf(settings),
      encrypts: wantsEncryption(settings),
    };
    let opened: BackupRepository | null = null;
    try {
      this.#localKeys = await readLocalKeys(config);
      const access = await this.#connect(target, settings);
      opened = await openOrInitRepository(this.#member, access, () => protectionOf(this.#member, settings));
      const isKnownWritable = this.#report?.kind === "usable" && this.#report.marker === opened.marker;
      if (!isKnownWritable) await probeRepository(access);
      return { report: { kind: "usable", ...configured, marker: opened.marker }, repository: opened };
    } catch (error) {
      signal.throwIfAborted();
      const why = messageOf(error);
      if (this.#report?.kind !== "unusable") {
        LOG.error("repository_unavailable", "Backup repository is unavailable", { reason: why });
      }
      // A full repository fails the probe, but must stay open so that expired backups can be deleted from it.
      const repository = error instanceof UnsuitableRepository ? null : opened;
      return { report: { kind: "unusable", ...configured, why }, repository };
    }
  }

  /** Reuses the newest connection if its settings are unchanged, and otherwise opens another. */
  async #connect(name: string, settings: NodeConfig["backup"]): Promise<RepositoryAccess> {
    const last = this.#accesses.at(-1);
    if (last && JSON.stringify(last.settings) === JSON.stringify(settings)) return last;
    const access = await accessRepository(name, settings, this.#closing.signal);
    this.#accesses.push(access);
    if (this.#accesses.length > MAX_ACCESSES) this.#accesses.shift()?.[Symbol.dispose]();
    return access;
  }
}
