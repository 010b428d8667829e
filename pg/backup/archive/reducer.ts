import { activeBackupJob, findBackup, hasGapWithin, newestBackup, whyNotDelete } from "./catalog.ts";
import { compactTime } from "./keys.ts";
import {
  type ArchiveCommand,
  type ArchiveEntry,
  type ArchiveIdentity,
  type ArchiveResult,
  type ArchiveState,
  type BackupChange,
  type BackupJob,
  type BackupKey,
  type BackupTask,
  type BaseBackup,
  type Defect,
  type JobFault,
  type KeyChange,
  type PrimaryArchiveChange,
  sharedWalEnd,
  type WalArchive,
  type WalHistory,
} from "./types.ts";

/** More gaps are merged, which only makes less count as restorable. */
const MAX_GAPS = 20;
const NOT_BEGUN = "There is no archive; pgraft ctl backup list says why";
/** Of backups and of test restores each. */
const MAX_JOBS = 12;
/** Including those that wait for their removal. */
const MAX_BACKUPS = 2000;
const MAX_KEYS = 1000;
/** The target has them all. The state only lists the newest. */
const MAX_ABANDONED = 20;

/** The file in a data member's directory that holds the keys. */
export const BACKUP_KEYS_FILE = "backup_keys";

type Refusal = Extract<ArchiveResult, { kind: "refused" }>;

function refused(why: string): Refusal {
  return { kind: "refused", why };
}

function isRefusal(next: ArchiveState | WalArchive | Refusal): next is Refusal {
  return "kind" in next;
}

/** Applies a committed command. */
export function applyArchiveCommand(
  state: ArchiveState,
  command: ArchiveCommand,
  entry: ArchiveEntry,
): { readonly state: ArchiveState; readonly result: ArchiveResult } {
  const next = nextState(state, command, entry);
  if (isRefusal(next)) return { state, result: next };
  return { state: next, result: { kind: "done", newestJob: next.archive?.jobs.at(-1) ?? null } };
}

/**
 * Returns the state after a command, or its refusal. Commands differ in who may give them:
 *
 * - A member's report on its target, a recovery and a change of keys need neither a primary nor an archive.
 * - A command with an `epoch` is the primary's, and counts only while that epoch is open. So a deposed primary can't
 *   move the archive's position, or begin or end an archive.
 * - The others concern jobs and backups, and need an archive. Only `keep` also reaches the backups of a former one.
 *
 * The commands that change which archives there are stand here. The cluster writes to at most one. `end` adds that to
 * `former` if another follows it, `expire` turns a former one's backups into garbage, and `forget` drops it. `begin`
 * keeps only the former archives that the new one follows. What happens within an archive is left to {@linkcode
 * applyPrimaryChange} and {@linkcode applyBackupChange}.
 */
function nextState(state: ArchiveState, command: ArchiveCommand, entry: ArchiveEntry): ArchiveState | Refusal {
  if (command.type === "target") {
    const { [command.member]: _former, ...others } = state.targets;
    return { ...state, targets: command.report ? { ...others, [command.member]: command.report } : others };
  }
  const { former } = state;
  if (command.type === "recover") return { ...state, archive: state.archive && closed(state.archive, "recovery") };
  if (command.type === "keys" || command.type === "keys_kept") return applyKeyChange(state, command, entry);
  if ("epoch" in command && command.epoch !== entry.openEpoch) return refused(`Epoch ${command.epoch} has ended`);
  if (command.type === "command") return { ...state, command: command.progress };
  if (command.type === "end") {
    return {
      ...state,
      archive: null,
      former: command.isFollowed && state.archive ? [...former, state.archive] : former,
    };
  }
  if (command.type === "forget") return { ...state, former: former.filter(({ id }) => id !== command.archive) };
  if (command.type === "expire") {
    const old = former.find(({ id, backups }) => id === command.archive && !backups.some(({ isKept }) => isKept));
    if (!old) return refused("That archive is kept, or gone");
    return {
      ...state,
      former: former.with(former.indexOf(old), {
        ...old,
        backups: [],
        garbage: [...old.garbage, ...old.backups.map(({ id }) => id)],
        isExpired: true,
      }),
    };
  }
  if (command.type === "keep" && former.some(({ backups }) => findBackup(backups, command.id))) {
    return { ...state, former: former.map((one) => updateBackups(one, [command.id], { isKept: command.isKept })) };
  }
  if (command.type === "begin") {
    const archive = newArchive(command.identity, command.epoch, command.history);
    return { ...state, archive, former: former.filter(({ id }) => archive.follows.includes(id)) };
  }
  if (state.archive === null) return refused(NOT_BEGUN);
  const archive = "epoch" in command
    ? applyPrimaryChange(state.archive, command, command.epoch)
    : applyBackupChange(state.archive, command, entry);
  return isRefusal(archive) ? archive : { ...state, archive };
}

function closed(archive: WalArchive, closedBy: WalArchive["closedBy"]): WalArchive {
  return { ...withoutBackupJob(archive), epoch: 0, closedBy };
}

function newArchive(identity: ArchiveIdentity, epoch: number, history: WalHistory): WalArchive {
  const position = { timeline: 0, folder: "", lsn: identity.firstLsn, atMs: 0 };
  return {
    ...identity,
    epoch,
    history,
    claim: { number: 1, nonce: identity.id },
    expiredClaims: 0,
    closedBy: null,
    position,
    trouble: null,
    gaps: [],
    backups: [],
    garbage: [],
    jobs: [],
    abandoned: [],
    auditedAtMs: null,
    missing: [],
    damaged: [],
    tested: null,
  };
}

function applyPrimaryChange(
  archive: WalArchive,
  change: Exclude<PrimaryArchiveChange, { type: "begin" | "end" | "expire" | "forget" | "command" }>,
  epoch: number,
): WalArchive | Refusal {
  if (archive.closedBy !== null || "archive" in change && change.archive !== archive.id) {
    return refused("The archive is closed");
  }
  switch (change.type) {
    case "claim":
      if (change.claim.number !== archive.claim.number + 1) return refused("The claim is outdated");
      return { ...archive, claim: change.claim };
    case "claim_lost":
      if (change.number !== archive.claim.number) return refused("The claim is outdated");
      return closed(archive, "lost_claim");
    case "claims_expired":
      return { ...archive, expiredClaims: change.number };
    case "resume":
      if (archive.epoch === epoch) return archive;
      return { ...withoutBackupJob(switchHistory(archive, change.history), epoch), epoch };
    case "advance":
      return change.to.lsn >= archive.position.lsn
        ? { ...archive, position: change.to, trouble: null }
        : refused("The archive has moved on");
    case "gap":
      return withGap(archive, change.toLsn, change.why);
    case "trouble":
      return { ...archive, trouble: change.why };
    case "audit": {
      const isMended = (one: Defect): boolean =>
        one.kind === "wal" &&
        change.mended.some(({ fromLsn, toLsn }) => fromLsn === one.fromLsn && toLsn === one.toLsn);
      const damaged = archive.damaged.filter((one) => !isMended(one));
      return { ...archive, auditedAtMs: change.atMs, missing: change.missing, damaged };
    }
    case "assign":
      return assignBackupJob(archive, change, epoch);
  }
}

/** A new epoch fails even a waiting backup: if this cluster is a copy, its original has used that backup's ID (R50). */
function withoutBackupJob(archive: WalArchive, keptEpoch?: number): WalArchive {
  const job = activeBackupJob(archive);
  if (job === null || job.task.kind === "test" || job.epoch === keptEpoch) return archive;
  return failJob(archive, { ...job, state: "failed", text: "The primary has changed", endedAtMs: job.createdAtMs });
}

function withGap(archive: WalArchive, toLsn: number, why: string): WalArchive {
  const { position, gaps } = archive;
  if (toLsn <= position.lsn) return archive;
  const last = gaps.at(-1);
  return {
    ...archive,
    // The next object then begins with its segment, whose header a restore needs.
    position: { ...position, timeline: 0, lsn: toLsn },
    gaps: last && (last.toLsn === position.lsn || gaps.length >= MAX_GAPS)
      ? gaps.with(-1, { ...last, toLsn })
      : [...gaps, { fromLsn: position.lsn, toLsn, afterMs: position.atMs, why }],
  };
}

/** The old primary may have archived WAL that the new one lacks. The new one goes on from where they part. */
function switchHistory(archive: WalArchive, given: WalHistory): WalArchive {
  const { position } = archive;
  // A timeline keeps its time, so that its history in the target never gets a second content.
  const history = given.map((one) =>
    archive.history.find(({ timeline, beginLsn }) => timeline === one.timeline && beginLsn === one.beginLsn) ?? one
  );
  const lsn = Math.min(position.lsn, sharedWalEnd(history, archive.history));
  const left = { timeline: position.timeline, forkLsn: lsn, endLsn: position.lsn, atMs: position.atMs };
  const isBeforeFork = (one: Defect): boolean => one.kind !== "wal" || one.fromLsn < lsn;
  return {
    ...archive,
    history,
    firstLsn: Math.min(archive.firstLsn, lsn),
    position: { ...position, lsn },
    gaps: archive.gaps.filter(({ fromLsn }) => fromLsn < lsn).map((gap) => ({
      ...gap,
      toLsn: Math.min(gap.toLsn, lsn),
    })),
    backups: archive.backups.map((one) => one.endLsn <= lsn ? one : { ...one, isAbandoned: true }),
    abandoned: [...archive.abandoned, ...lsn < position.lsn && position.timeline > 0 ? [left] : []].slice(
      -MAX_ABANDONED,
    ),
    missing: archive.missing.filter(isBeforeFork),
    damaged: archive.damaged.filter(isBeforeFork),
  };
}

/** Applies a change of jobs and backups, or returns why it is refused. */
function applyBackupChange(archive: WalArchive, change: BackupChange, entry: ArchiveEntry): WalArchive | Refusal {
  const { backups, garbage } = archive;
  switch (change.type) {
    case "request": {
      const why = whyNoJob(archive, change.task);
      return why === null ? withNewJob(archive, change.task, change.atMs, entry) : refused(why);
    }
    case "delete": {
      const why = whyNotDelete(archive, change.ids);
      if (why !== null) return refused(why);
      return {
        ...archive,
        backups: backups.filter(({ id }) => !change.ids.includes(id)),
        garbage: [...garbage, ...change.ids.toReversed()],
      };
    }
    case "trim":
      return updateBackups(archive, change.ids, { isStandalone: true });
    case "keep":
      return findBackup(backups, change.id)
        ? updateBackups(archive, [change.id], { isKept: change.isKept })
        : refused("It is deleted");
    case "removed":
      return { ...archive, garbage: garbage.filter((id) => id !== change.id) };
  }
  const job = activeBackupJob(archive);
  if (job?.id !== change.id) return refused(`Job ${change.id} has ended`);
  if (change.type === "read") return { ...archive, damaged: change.damaged };
  const { text } = change;
  if (change.type === "progress") return withJob(archive, { ...job, state: "running", text });
  const ended = { ...job, text, endedAtMs: change.atMs };
  if (change.type === "fail") return failJob(archive, { ...ended, state: "failed" }, change.fault);
  const done = withJob(archive, { ...ended, state: "done" });
  const { result, atMs } = change;
  if (result.kind === "test") {
    const isFullTest = job.task.kind === "test" && job.task.backup === null;
    const tested = { atMs, tookMs: Math.max(0, atMs - job.createdAtMs), isRestored: result.isRestored };
    return updateBackups(isFullTest ? { ...done, tested } : done, result.passed, { isTested: true, damage: null });
  }
  if (job.epoch !== entry.openEpoch) return refused("The primary has changed");
  if (!hasWalOf(archive, result.backup)) return refused("The archive lacks WAL that the backup needs");
  return { ...done, backups: [...backups, result.backup] };
}

function failJob(archive: WalArchive, job: BackupJob, fault?: JobFault): WalArchive {
  if (job.task.kind !== "test") return { ...withJob(archive, job), garbage: [...archive.garbage, job.id] };
  if (!fault) return withJob(archive, job);
  return updateBackups(withJob(archive, { ...job, hasFailedRestore: true }), fault.damaged, { damage: job.text });
}

function updateBackups(archive: WalArchive, ids: readonly string[], marks: Partial<BaseBackup>): WalArchive {
  return { ...archive, backups: archive.backups.map((one) => ids.includes(one.id) ? { ...one, ...marks } : one) };
}

/** Gives the waiting job to a member. */
function assignBackupJob(
  archive: WalArchive,
  { id, member }: Pick<BackupJob, "id" | "member">,
  epoch: number,
): WalArchive | Refusal {
  const job = activeBackupJob(archive);
  if (job?.id !== id || job.state !== "waiting") return refused(`Job ${id} does not wait`);
  return withJob(archive, { ...job, state: "assigned", member, epoch });
}

function hasWalOf(archive: WalArchive, { startLsn, endLsn }: BaseBackup): boolean {
  const keptLsn = newestBackup(archive)?.startLsn ?? archive.firstLsn;
  return startLsn >= keptLsn && endLsn <= archive.position.lsn && !hasGapWithin(archive, startLsn, endLsn);
}

function withJob(archive: WalArchive, job: BackupJob): WalArchive {
  return { ...archive, jobs: archive.jobs.with(-1, job) };
}

function withNewJob(archive: WalArchive, task: BackupTask, createdAtMs: number, entry: ArchiveEntry): WalArchive {
  const job: BackupJob = {
    id: `${compactTime(createdAtMs)}-${entry.index}`,
    task,
    state: "waiting",
    member: 0,
    epoch: entry.openEpoch,
    text: "",
    createdAtMs,
    endedAtMs: null,
  };
  const jobs = [...archive.jobs, job];
  const dropped = jobs.filter((one) => (one.task.kind === "test") === (task.kind === "test")).slice(0, -MAX_JOBS);
  return { ...archive, jobs: jobs.filter((one) => !dropped.includes(one)) };
}

function whyNoJob(archive: WalArchive, task: BackupTask): string | null {
  const other = activeBackupJob(archive);
  if (other) return `Job ${other.id} is under way; wait for it, or end it with pgraft ctl backup cancel`;
  if (task.kind === "test") {
    const backup = task.backup === null ? newestBackup(archive) : findBackup(archive.backups, task.backup);
    if (backup?.hasOldKey) {
      return `Backup ${backup.id} has a replaced key, so no member runs it by itself; test a newer one, or open it with pgraft ctl backup open`;
    }
    return backup ? null : "There is no such backup; pgraft ctl backup list shows them";
  }
  if (archive.backups.length + archive.garbage.length >= MAX_BACKUPS) {
    return `There are ${MAX_BACKUPS} backups; delete some, or lower keep_for in [backup]`;
  }
  return task.name !== null && findBackup(archive.backups, task.name)
    ? `A backup is named ${task.name} already; choose another name`
    : null;
}

/** Those of `keys` that `ring` lacks. */
export function missingKeys(ring: readonly BackupKey[], keys: readonly BackupKey[]): BackupKey[] {
  return keys.filter(({ id }) => !ring.some((one) => one.id === id));
}

/**
 * Adds keys. Their last comes into use if it is new, and either `replaces` the key in use or follows that in `keys`. So
 * an old key never comes back.
 */
export function withKeys(ring: readonly BackupKey[], keys: readonly BackupKey[], replaces: boolean): BackupKey[] {
  const added = missingKeys(ring, keys);
  const follows = keys.some(({ id }) => id === ring.at(-1)?.id);
  return (replaces || follows) && added.at(-1) === keys.at(-1) ? [...ring, ...added] : [...added, ...ring];
}

/** Whether a data member asks for encryption. One is enough, so that a failover never ends it. */
export function isEncrypting({ targets }: ArchiveState, members: readonly number[]): boolean {
  return members.some((id) => targets[id]?.encrypts);
}

/** Whether an operator has shown a copy of all keys. */
export function areKeysConfirmed({ keys, keptKeys }: ArchiveState): boolean {
  return keptKeys === keys.length;
}

/** Applies a change of the keys, or returns why it is refused. */
function applyKeyChange(state: ArchiveState, change: KeyChange, entry: ArchiveEntry): ArchiveState | Refusal {
  if (change.type === "keys_kept") {
    const lacked = state.keys.findLast(({ id }) => !change.ids.includes(id));
    return lacked
      ? refused(`The copy lacks the key ${lacked.id}: copy ${BACKUP_KEYS_FILE} from a data member's directory again`)
      : { ...state, keptKeys: state.keys.length };
  }
  const keys = withKeys(state.keys, change.keys, change.replaces);
  if (keys.length > MAX_KEYS) return refused(`There are ${MAX_KEYS} backup keys already`);
  if (!state.archive || keys.at(-1) === state.keys.at(-1)) return { ...state, keys };
  const job = activeBackupJob(state.archive);
  const archive = job === null ? state.archive : applyBackupChange(
    state.archive,
    { type: "fail", id: job.id, text: "The key was changed", atMs: change.atMs },
    entry,
  );
  if (isRefusal(archive)) return archive;
  const backups = archive.backups.map((one) => ({ ...one, hasOldKey: true as const }));
  return { ...state, keys, archive: { ...archive, backups } };
}
