/** A clone from a backup: which one it takes, and when it goes on with the files of an earlier try (R29). */
import { join } from "node:path";
import { formatLsn, listNames, type Lsn, messageOf, pollUntil, withTimeout } from "../../base/mod.ts";
import type { BackupClone } from "../../pg/agent/mod.ts";
import {
  ArchiveDamage,
  backupChain,
  type BaseBackup,
  currentBackups,
  historyUpTo,
  openArchivedWal,
  plansOf,
  type RestorePlan,
  timelineEndLsn,
  type WalArchive,
  type WalHistory,
} from "../../pg/archive/mod.ts";
import { type BackupManifest, countUnpacked, readPlannedManifest, restoreForStandby } from "../../pg/backup/mod.ts";
import { branchesOf, type ClusterState, continuesTimeline, grantOf, primaryId } from "../../pg/cluster/mod.ts";
import { totalBytesOf } from "../../pg/instance/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { Question } from "../platform/peers/question.ts";
import { archiveOfDatabase, type BackupMember } from "./member.ts";
import type { TargetCheck } from "./target_check.ts";

const LOG = logger("backup");
/** One damaged object may spoil every backup of a chain, and each try may cost a download. */
const MAX_BACKUPS_TRIED = 3;
/** A killed worker or a moment without a disk must not cost what is fetched. */
const MAX_FAILURES = 4;
/** Each worker is a process with memory of its own. */
const MAX_CORES = 16;
/** The wait for a target whose files are half fetched. The agent ends it sooner if it sees no progress. */
const TARGET_WAIT = { timeoutMs: 900_000, everyMs: 500 };

/** An epoch's history by the committed grants. What a deposed primary archived beyond a fork is not in it. */
export function historyOfEpoch(state: ClusterState, epoch: number): WalHistory {
  const grants = [...branchesOf(state, epoch).keys()]
    .toReversed()
    .flatMap((one) => grantOf(state, one) ?? [])
    .filter((grant) => !continuesTimeline(state, grant));
  return grants.map(({ timeline, startLsn }, at) => ({ timeline, beginLsn: at === 0 ? 0 : startLsn }));
}

/** Why the replicated state rules a backup out as the source of a clone on a history; null if it does not. */
export function whyNoSource(archive: WalArchive, history: WalHistory, backup: BaseBackup): string | null {
  if (backup.endLsn > timelineEndLsn(history, backup.timeline)) return "Its end is not in the primary's history";
  if (!currentBackups(archive).includes(backup)) return "It is damaged, or the archive lacks WAL after it";
  if (backup.hasOldKey) return "Its key was replaced";
  return backupChain(archive.backups, backup).some(({ badPage }) => badPage) ? "It has a damaged page" : null;
}

/** Fills the directories of this member's clones from backups. */
export class BackupClones {
  readonly #member: BackupMember;
  readonly #targets: TargetCheck;
  /** The OIDs of a member's tablespaces. */
  readonly #tablespaces: Question<null, string[]>;
  /** How often clones have failed in a row, and at how many parts. */
  #failed = { parts: 0, count: 0 };

  constructor(member: BackupMember, targets: TargetCheck) {
    const { node, local } = this.#member = member;
    this.#targets = targets;
    this.#tablespaces = new Question(
      node,
      "tablespaces",
      (_: null) => listNames(local.instance.data.file("pg_tblspc")),
    );
  }

  /**
   * Returns the ID of the backup that has filled the directory; null if the clone must come from a member.
   *
   * The backup that the directory has begun with goes first, and then the others from the newest on. Each is checked
   * anew at every call, so what was fetched survives a change of primary only if the new one has that history. The
   * catalog and the history are the replicated ones, not the target's. If this rejects, the files stay.
   */
  async fill(given: BackupClone): Promise<string | null> {
    const { ha, node } = this.#member;
    // A node that stops ends its calls to the target before it ends its agent.
    const request = { ...given, signal: AbortSignal.any([given.signal, node.signal]) };
    const { epoch, path, signal } = request;
    const archive = archiveOfDatabase(ha.node.machine);
    const backups = archive?.backups.filter(({ isStandalone }) => !isStandalone).toReversed() ?? [];
    if (!archive || backups.length === 0) return null;
    const countOf = (one: BaseBackup): Promise<number> =>
      countUnpacked({ chain: backupChain(archive.backups, one) }, path);
    const counts = await Promise.all(backups.map(countOf));
    const begun = backups.find((_, at) => counts[at]);
    const history = historyOfEpoch(ha.state(), epoch);
    const skip = ({ id }: BaseBackup, why: string): void =>
      LOG.warning("A backup is no source for the clone", { id, why });
    // The primary may be changing, which must not cost what is fetched.
    const tablespaces = await this.#tablespaces.ask(primaryId(ha.state()), null)
      .catch((error) => begun ? Promise.reject(error) : null);
    if (tablespaces === null) return null;
    let tries = 0;
    for (const backup of new Set([...begun ? [begun] : [], ...backups])) {
      const why = whyNoSource(archive, history, backup);
      if (why !== null) {
        skip(backup, why);
        continue;
      }
      const walBytes = this.#walAfter(backup.startLsn);
      if (backup !== begun && walBytes > Math.max(request.maxWalBytes, backup.databaseBytes)) {
        LOG.info("A copy of a member is quicker than the replay of the WAL since the backup", {
          id: backup.id,
          walBytes,
        });
        return null;
      }
      try {
        const plan = await this.#plan(request, archive, history, backup, backup === begun);
        const manifest = await readPlannedManifest(plan);
        requireTablespaces(manifest, tablespaces);
        if (backup !== begun || tries > 0) await request.clear();
        LOG.info(
          `Cloning from backup ${backup.id}${backup === begun ? ", with the files that are fetched already" : ""}`,
        );
        await this.#restore(request, plan, manifest);
        return backup.id;
      } catch (error) {
        signal.throwIfAborted();
        const isDamaged = error instanceof ArchiveDamage;
        if (!isDamaged && this.#mayGoOn(await countOf(backup))) throw error;
        skip(backup, messageOf(error));
        if (!isDamaged || ++tries === MAX_BACKUPS_TRIED) return null;
      }
    }
    return null;
  }

  /** Whether a clone that has failed with so many parts on the disk keeps them for another try. */
  #mayGoOn(parts: number): boolean {
    this.#failed = { parts, count: parts === this.#failed.parts ? this.#failed.count + 1 : 1 };
    return parts > 0 && this.#failed.count <= MAX_FAILURES;
  }

  #walAfter(lsn: Lsn): number {
    const { ha } = this.#member;
    return Math.max(0, (ha.reports.report(primaryId(ha.state()))?.position?.lsn ?? 0) - lsn);
  }

  /** Finds the backup's WAL in the target. A clone that has begun waits for a target that is away. */
  async #plan(
    { signal }: BackupClone,
    archive: WalArchive,
    history: WalHistory,
    backup: BaseBackup,
    hasBegun: boolean,
  ): Promise<RestorePlan> {
    const { ha, node: { clock } } = this.#member;
    const limits = { ...TARGET_WAIT, clock, signal };
    const streamsFromLsn = ha.reports.report(primaryId(ha.state()))?.oldestLsn ?? 0;
    const reach = (): ReturnType<TargetCheck["require"]> => this.#targets.require(archive);
    if (hasBegun) await pollUntil(() => withTimeout(reach(), limits).catch(() => null), limits);
    const reached = await withTimeout(reach(), limits);
    if (!reached) throw new Error("The target does not answer");
    const cores = Math.min(navigator.hardwareConcurrency, MAX_CORES);
    const store = reached.value.retrying({ signal, cores, onProgress: (text) => LOG.debug(text) }).archive(archive.id);
    const wal = await openArchivedWal(store, history, archive.segmentBytes);
    const plan = plansOf({ store, backups: archive.backups, wal }, { kind: "lsn", lsn: backup.endLsn })
      .find((one) => one.backup === backup);
    // The grants may begin later than the history files do, and pg_rewind compares those from their first line.
    const own = historyUpTo(archive.history, backup.timeline);
    if (plan && own.length > 0 && plan.stretch.endLsn >= streamsFromLsn) {
      return { ...plan, wal: { ...wal, history: own } };
    }
    throw new ArchiveDamage(`The archive lacks the WAL at ${formatLsn(plan?.stretch.endLsn ?? backup.startLsn)}`);
  }

  async #restore(
    { path, signal, onProgress }: BackupClone,
    plan: RestorePlan,
    manifest: BackupManifest,
  ): Promise<void> {
    const { id, startLsn } = plan.backup;
    const filesBytes = totalBytesOf(manifest.files);
    const report = (bytes: number): void => onProgress(id, Math.round(bytes), filesBytes + this.#walAfter(startLsn));
    await restoreForStandby(plan, manifest, {
      binaries: this.#member.local.binaries,
      dataDir: path,
      purpose: "node",
      signal,
      onProgress: () => {},
      onUnpacked: (share) => report(share * filesBytes),
    }, (walBytes) => report(filesBytes + walBytes));
  }
}

/** The replay of `CREATE TABLESPACE` would write into a directory that is missing here, or that another copy uses. */
function requireTablespaces({ tablespaces, directories }: BackupManifest, oids: readonly string[]): void {
  const known = new Set([...directories, ...tablespaces.map(({ path }) => path)]);
  const newer = oids.find((oid) => !known.has(join("pg_tblspc", oid)));
  if (newer !== undefined) throw new Error(`It is older than the tablespace with OID ${newer}`);
}
