import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { messageOf, pathExists, present, removeIfThere, writePrivateFile } from "../../../base/mod.ts";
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
import { BACKUP_CREDENTIALS_FILE, type BackupSetup, keepBackupSetup } from "../../platform/config/backup_setup.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import {
  BACKUP_TARGET,
  changedBackupTexts,
  leadsToArchive,
  protectsBackups,
  withSharedSettings,
} from "../../platform/config/shared_settings.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import {
  ARCHIVE,
  archivingMembers,
  type BackupMember,
  changesForLocalKeys,
  type LocalKeys,
  readLocalKeys,
} from "../member.ts";
import type { Protection } from "./envelope.ts";
import { listArchives } from "./find_plan.ts";
import { POLICY_SETTINGS } from "../../platform/config/sections/backup.ts";
import { BACKUP_SETUP, formatCredentials, localSetup } from "../setup_state.ts";
import {
  accessRepository,
  type BackupRepository,
  createRepositoryMarker,
  missingMarkerError,
  openForRestore,
  openRepository,
  probeRepository,
  readMarker,
  type RepositoryAccess,
  UnsuitableRepository,
  writeEndNotice,
} from "./repository.ts";

const CHECK_INTERVAL_MS = { usable: 60_000, unusable: 2000 };
/** A job goes on with the settings that it began with, so the ways to the target outlast this many changes. */
const MAX_ACCESSES = 16;
const LOG = logger("backup");

/** Whether an object of an archive passes its proof. A directory that is not mounted has none. */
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
 * The marker that a target has, or has lost although the archive is there; null for a new target. It changes nothing.
 *
 * @throws {Error} If the target is another cluster's, or no longer has the archive.
 */
async function expectedMarker(
  access: RepositoryAccess,
  cluster: string,
  { archive, keys }: ArchiveState,
): Promise<string | null> {
  const { name } = access;
  const target = await readMarker(access);
  if (target && target.cluster !== cluster) {
    throw new Error(`${name} belongs to the cluster ${target.cluster}: give this one a directory or prefix of its own`);
  }
  for (const id of target ? [] : await listArchives({ store: access.raw })) {
    // Only format 1 has objects directly in this folder.
    if ((await access.raw.list(`${id}/wal`)).length > 0) throw oldFormatError(name);
  }
  if (archive?.target !== name) return target?.id ?? null;
  if (target ? target.id === archive.marker : await holdsArchive(openForRestore(access, keys), archive.id)) {
    return archive.marker;
  }
  throw missingMarkerError(name);
}

/** Shares permanent S3 credentials from a restore, a file or the environment, so that nodes that join need none. */
async function shareCredentials({ node, settings }: BackupMember, file: string | null): Promise<void> {
  if (node.state(BACKUP_SETUP).fallback !== undefined || !settings.target?.startsWith("s3:")) return;
  const { readS3Credentials } = await import("./s3.ts");
  const own = await readS3Credentials(file).catch(logAtDebug("No S3 credentials were shared"));
  if (!own || own.sessionToken !== null) return;
  const credentials = formatCredentials(own.accessKeyId, own.secretAccessKey);
  await node.internal.propose(BACKUP_SETUP, { type: "share", credentials });
}

/** A member's view of its target. */
export class RepositoryMonitor {
  readonly #member: BackupMember;
  /** Outlives the signal of the node, which uploads its last WAL while it stops. */
  readonly #closing = new AbortController();
  /** The last is in use. */
  readonly #accesses: RepositoryAccess[] = [];
  /** The cluster's settings at the last look. */
  #setup: BackupSetup | null = null;
  #keys: LocalKeys = { kept: [], given: [] };
  /** It can be read. The report says whether it can be written too. */
  #target: BackupRepository | null = null;
  #report: RepositoryReport | null = null;
  #looking: Promise<void> | null = null;
  #checkedAtMs = -Infinity;

  constructor(member: BackupMember) {
    this.#member = member;
  }

  /** Looks at the target if that is due, and tells the cluster of a change. */
  async run(): Promise<void> {
    const member = this.#member;
    const { id } = member.node;
    await this.#checkIfDue();
    // Before the report, so that the primary makes a key only if no member brings one.
    for (const change of changesForLocalKeys(member.state().keys, this.#keys)) await member.propose(change);
    if (JSON.stringify(member.state().targets[id] ?? null) === JSON.stringify(this.#report)) return;
    // A node that replays its log must not report on settings of the past.
    await member.ha.confirm();
    if (!this.#isCurrent() || this.#looking) return;
    await member.propose({ type: "target", member: id, report: this.#report });
  }

  /** Returns the target, even if it is full, or throws why this member does not reach the archive's. */
  async require(archive: WalArchive): Promise<BackupRepository> {
    if (this.#report === null || !this.#isCurrent()) await this.#checkIfDue();
    const target = this.#target;
    if (target?.marker === archive.marker) return target;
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

  #isCurrent(): boolean {
    return isDeepStrictEqual(this.#setup, localSetup(this.#member.node));
  }

  async #checkIfDue(): Promise<void> {
    // An upload may fail because the marker is lost.
    const isWell = this.#report?.kind === "usable" && !this.#member.state().archive?.trouble;
    const dueMs = this.#checkedAtMs + CHECK_INTERVAL_MS[isWell ? "usable" : "unusable"];
    if (this.#isCurrent() && this.#member.node.clock.nowMs() < dueMs) return;
    await (this.#looking ??= this.#look().finally(() => this.#looking = null));
  }

  async #look(): Promise<void> {
    // A restore has already used the credentials that it left. Any others are shared only once they have worked.
    const restored = join(this.#member.node.config.node.dataDir, BACKUP_CREDENTIALS_FILE);
    if (await pathExists(restored)) await shareCredentials(this.#member, restored);
    const { settings, node } = this.#member;
    const setup = localSetup(node);
    // A restored cluster may have no target yet. The former one is then needed to restore again.
    const keepsFormer = settings.target === null && !(BACKUP_TARGET in setup.texts);
    if (!keepsFormer && !this.#isCurrent()) await keepBackupSetup(node.config.node.dataDir, setup);
    if (settings.target === null) this.#target = this.#report = null;
    else this.#report = await this.#reportOn(settings.target, settings);
    this.#setup = setup;
    this.#checkedAtMs = node.clock.nowMs();
    if (this.#report?.kind === "usable") await shareCredentials(this.#member, settings.s3CredentialsFile);
  }

  async #reportOn(target: string, settings: NodeConfig["backup"]): Promise<RepositoryReport> {
    const { config, signal } = this.#member.node;
    const keys = Object.keys(POLICY_SETTINGS) as (keyof BackupPolicy)[];
    const policy = Object.fromEntries(keys.map((key) => [key, settings[key]])) as Record<keyof BackupPolicy, number>;
    const wishes = { policy, encrypts: settings.encrypt || settings.keyFile !== null };
    let opened: BackupRepository | null = null;
    try {
      this.#keys = await readLocalKeys(config);
      const access = await this.#access(target, settings);
      opened = await this.#open(access, wishes.encrypts);
      if (this.#report?.kind !== "usable" || this.#report.marker !== opened.marker) await probeRepository(access);
      this.#target = opened;
      return { kind: "usable", target, ...wishes, marker: opened.marker };
    } catch (error) {
      signal.throwIfAborted();
      const why = messageOf(error);
      if (this.#report?.kind !== "unusable") LOG.error("The backup target can't be used", { why });
      // Removals need no room, and are what makes room.
      this.#target = error instanceof UnsuitableRepository ? null : opened;
      return { kind: "unusable", target, ...wishes, why };
    }
  }

  async #access(target: string, settings: NodeConfig["backup"]): Promise<RepositoryAccess> {
    const last = this.#accesses.at(-1);
    if (last && JSON.stringify(last.settings) === JSON.stringify(settings)) return last;
    const access = await accessRepository(target, settings, this.#closing.signal);
    if (this.#accesses.push(access) > MAX_ACCESSES) this.#accesses.shift()?.[Symbol.dispose]();
    return access;
  }

  async #open(access: RepositoryAccess, encrypts: boolean): Promise<BackupRepository> {
    const member = this.#member;
    const { ha, node: { clusterName } } = member;
    const protection = (): Protection => ({
      keys: member.state().keys,
      encrypts: encrypts || isEncrypting(member.state(), archivingMembers(ha.state())),
      waivers: null,
    });
    const found = await openRepository(access, protection);
    if (found?.cluster === clusterName && found.marker === member.state().archive?.marker) return found;
    if (found === null) await ha.confirm();
    const marker = await expectedMarker(access, clusterName, member.state());
    if (found === null) {
      if (member.settings.target !== access.name) throw new Error("The backup target has just been changed");
      await probeRepository(access);
      const { archive } = member.state();
      if (marker === null) await createRepositoryMarker(access, clusterName);
      else if (marker === archive?.marker) {
        await createRepositoryMarker(access, clusterName, archive);
        LOG.warning("The backup target had lost its marker, which is written again");
      }
    }
    const target = found ?? await openRepository(access, protection);
    if (target?.cluster !== clusterName) throw missingMarkerError(access.name);
    return target;
  }
}

/** What a member does with a target that is not committed yet. The probe shows whether all members see one place. */
export interface Trial {
  readonly setup: BackupSetup;
  readonly probe: string;
  readonly step: "check" | "put" | "find" | "remove" | { readonly ended: string; readonly next: string };
}

/** What the step `check` has found. */
export interface TrialResult {
  readonly marker: string | null;
  /** The node's encryption and retention settings that differ from the defaults. */
  readonly protection: string;
  readonly hasAtomicCreate: boolean;
}

/** Runs a step of a trial. Nothing but the probe stays in the target. */
export async function runTrialStep(
  node: LocalNode,
  { setup, probe, step }: Trial,
  signal: AbortSignal,
): Promise<TrialResult | null> {
  const config = withSharedSettings(node.settings.own, setup.texts);
  const settings = config.backup;
  const target = present(settings.target, "the target that is tried");
  const { credentials } = localSetup(node, setup);
  await using stack = new AsyncDisposableStack();
  const draft = join(node.config.node.dataDir, "run", `credentials-${crypto.randomUUID()}`);
  if (credentials !== null) {
    stack.defer(async () => void await removeIfThere(draft));
    await writePrivateFile(draft, credentials);
  }
  const s3CredentialsFile = credentials === null ? settings.s3CredentialsFile : draft;
  const access = stack.use(await accessRepository(target, { ...settings, s3CredentialsFile }, signal));
  const key = `probes/${probe}`;
  if (typeof step === "object") await writeEndNotice(access, step.ended, step.next);
  if (step === "put") await access.raw.create(key, Uint8Array.of(1));
  if (step === "remove") await access.raw.remove(key);
  if (step === "find" && await access.raw.read(key) === null) {
    throw new Error(
      `It does not see what another member has stored in ${access.name}: use a bucket, or a directory that all members share, such as an NFS mount`,
    );
  }
  if (step !== "check") return null;
  const marker = await expectedMarker(access, node.clusterName, node.state(ARCHIVE));
  const protection = Object.entries(changedBackupTexts(config)).filter(([name]) =>
    protectsBackups(name) && !leadsToArchive(name)
  ).map(([name, text]) => `${name}=${text}`).join(" ");
  return { marker, protection, hasAtomicCreate: await probeRepository(access) };
}
