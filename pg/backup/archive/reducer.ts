/**
 * The state machine of backups. Every node applies the same committed commands to its {@linkcode ArchiveState}, so this
 * code is pure: times and random values arrive inside the commands.
 *
 * This file handles the life cycle of archives and the progress of WAL archiving. Jobs and base backups are in
 * `job_reducer.ts`.
 *
 * The cluster writes to one current archive. Former archives are those that it left at a major upgrade or its rollback.
 *
 * ```text
 * begin --> current --end, isFollowed--> former --expire--> expired --forget--> dropped
 *            |  +-----end--> dropped
 *            +--recover, claim_lost--> closed (until the next begin or end)
 * ```
 *
 * @module
 */
import { activeBackupJob, findBackup } from "./catalog.ts";
import { sharedWalEnd, type WalHistory } from "./history.ts";
import { applyBackupChange, assignBackupJob, failInterruptedBackup, refused, updateBackups } from "./job_reducer.ts";
import { BACKUP_KEYS_FILE, withKeys } from "./key_ring.ts";
import type {
  ArchiveCommand,
  ArchiveEntry,
  ArchiveIdentity,
  ArchiveRefusal,
  ArchiveResult,
  ArchiveState,
  Defect,
  FormerArchive,
  KeyChange,
  PrimaryArchiveChange,
  RepositoryReport,
  WalArchive,
} from "./types.ts";

/** Further gaps are merged into the last one. That is safe, because it only understates what can be restored. */
const MAX_GAPS = 20;
const MAX_KEYS = 1000;
/** How many abandoned timelines the state lists. The repository keeps them all. */
const MAX_ABANDONED = 20;

function isRefusal(next: ArchiveState | WalArchive | ArchiveRefusal): next is ArchiveRefusal {
  return "kind" in next;
}

/** Applies a committed command. A refused command leaves the state unchanged. */
export function applyArchiveCommand(
  state: ArchiveState,
  command: ArchiveCommand,
  entry: ArchiveEntry,
): { readonly state: ArchiveState; readonly result: ArchiveResult } {
  const next = nextState(state, command, entry);
  if (isRefusal(next)) return { state, result: next };
  return { state: next, result: { kind: "done", newestJob: next.archive?.jobs.at(-1) ?? null } };
}

function nextState(state: ArchiveState, command: ArchiveCommand, entry: ArchiveEntry): ArchiveState | ArchiveRefusal {
  // A command with an epoch comes from that epoch's primary. Refusing it after the epoch has ended fences a deposed
  // primary: it can neither move the archived position, nor begin or end an archive.
  if ("epoch" in command && command.epoch !== entry.openEpoch) {
    return refused("The requesting node is no longer the active primary");
  }

  const { former } = state;
  switch (command.type) {
    case "target":
      return withRepositoryReport(state, command.member, command.report);
    case "recover":
      // Disaster recovery starts a new Raft history, and an archive belongs to only one.
      return { ...state, archive: state.archive && closed(state.archive, "recovery") };
    case "keys":
      return addKeys(state, command, entry);
    case "keys_kept":
      return confirmKeys(state, command.ids);
    case "command":
      // The progress of the user's own `archive_command`, which needs no archive.
      return { ...state, command: command.progress };
    case "begin": {
      const archive = newArchive(command.identity, command.epoch, command.history);
      return { ...state, archive, former: former.filter(({ id }) => archive.follows.includes(id)) };
    }
    case "end":
      if (!command.isFollowed || !state.archive) return { ...state, archive: null };
      return { ...state, archive: null, former: [...former, state.archive] };
    case "expire":
      return expireFormerArchive(state, command.archive);
    case "forget":
      return { ...state, former: former.filter(({ id }) => id !== command.archive) };
  }

  // Of the remaining commands, only `keep` can refer to a former archive.
  if (command.type === "keep" && former.some(({ backups }) => findBackup(backups, command.id))) {
    const { id, isKept } = command;
    return { ...state, former: former.map((archive) => updateBackups(archive, [id], { isKept })) };
  }

  if (state.archive === null) return refused("There is no WAL archive. Run pgraft ctl backup list for details");
  const archive = "epoch" in command
    ? applyPrimaryChange(state.archive, command, entry)
    : applyBackupChange(state.archive, command, entry);
  return isRefusal(archive) ? archive : { ...state, archive };
}

/** Records a node's repository settings, or removes them if it no longer has a repository. */
function withRepositoryReport(state: ArchiveState, member: number, report: RepositoryReport | null): ArchiveState {
  const targets = { ...state.targets };
  if (report) targets[member] = report;
  else delete targets[member];
  return { ...state, targets };
}

/** Marks all backups of a former archive as garbage, unless an operator has asked to keep one of them. */
function expireFormerArchive(state: ArchiveState, archiveId: string): ArchiveState | ArchiveRefusal {
  const { former } = state;
  const archive = former.find(({ id, backups }) => id === archiveId && !backups.some(({ isKept }) => isKept));
  if (!archive) return refused("The archive does not exist or contains a permanently kept backup");

  const garbage = [...archive.garbage, ...archive.backups.map(({ id }) => id)];
  const expired: FormerArchive = { ...archive, backups: [], garbage, isExpired: true };
  return { ...state, former: former.with(former.indexOf(archive), expired) };
}

/** Closes an archive permanently. No primary has epoch 0, so none writes to it again. */
function closed(archive: WalArchive, closedBy: WalArchive["closedBy"]): WalArchive {
  return { ...failInterruptedBackup(archive), epoch: 0, closedBy };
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

/** Applies a command of the open epoch's primary to the current archive. */
function applyPrimaryChange(
  archive: WalArchive,
  change: Exclude<PrimaryArchiveChange, { type: "begin" | "end" | "expire" | "forget" | "command" }>,
  entry: ArchiveEntry,
): WalArchive | ArchiveRefusal {
  const epoch = entry.openEpoch;
  const isForOtherArchive = "archive" in change && change.archive !== archive.id;
  if (archive.closedBy !== null || isForOtherArchive) return refused("The archive no longer accepts writes");
  // An upload or an audit that was under way during a move says nothing about the new location.
  const isReport = change.type === "advance" || change.type === "audit";
  if (isReport && change.movedAtClaim !== archive.movedAtClaim) return refused("The archive has been moved");

  switch (change.type) {
    case "claim":
      // A claim is a numbered object that only one writer can create. Numbers must be consecutive, so that a clone of
      // this cluster collides with it on the same number (R50 in docs/internals/rules.md).
      if (change.claim.number !== archive.claim.number + 1) return refused("The archive ownership record is outdated");
      return { ...archive, claim: change.claim };
    case "claim_lost":
      // Another cluster has taken the claim, and with it the archive.
      if (change.number !== archive.claim.number) return refused("The archive ownership record is outdated");
      return closed(archive, "lost_claim");
    case "claims_expired":
      return { ...archive, expiredClaims: change.number };
    case "move":
      return moved(archive, change, entry);
    case "resume":
      // A new primary takes the archive over. Repeating the command has no effect.
      if (archive.epoch === epoch) return archive;
      return { ...failInterruptedBackup(switchHistory(archive, change.history), epoch), epoch };
    case "advance":
      if (change.to.lsn < archive.position.lsn) return refused("WAL has already been archived beyond this position");
      // A successful upload clears the last upload error, which is stored as `trouble`.
      return { ...archive, position: change.to, trouble: null };
    case "gap":
      return withGap(archive, change.toLsn, change.why);
    case "trouble":
      return { ...archive, trouble: change.why };
    case "audit": {
      const { reuploaded } = change;
      const isRepaired = (defect: Defect): boolean =>
        defect.kind === "wal" &&
        reuploaded.some(({ fromLsn, toLsn }) => fromLsn === defect.fromLsn && toLsn === defect.toLsn);
      const damaged = archive.damaged.filter((defect) => !isRepaired(defect));
      return { ...archive, auditedAtMs: change.atMs, missing: change.missing, others: change.others, damaged };
    }
    case "assign":
      return assignBackupJob(archive, change, epoch);
  }
}

/** Records a new location. Nothing there has been audited or tested, and an active job still uses the old one. */
function moved(
  archive: WalArchive,
  { target, endpoint, garbage, expiredClaims, atMs }: Extract<PrimaryArchiveChange, { type: "move" }>,
  entry: ArchiveEntry,
): WalArchive | ArchiveRefusal {
  const idle = failActiveJob(archive, "The backup repository was moved during the job", atMs, entry);
  if (isRefusal(idle)) return idle;
  // A backup may have finished since the copy was listed.
  const deleted = garbage.filter((id) => !idle.backups.some((backup) => backup.id === id));
  return {
    ...idle,
    target,
    endpoint,
    expiredClaims,
    garbage: [...new Set([...idle.garbage, ...deleted])],
    movedAtClaim: idle.claim.number + 1,
    auditedAtMs: null,
    tested: null,
  };
}

function failActiveJob(
  archive: WalArchive,
  text: string,
  atMs: number,
  entry: ArchiveEntry,
): WalArchive | ArchiveRefusal {
  const job = activeBackupJob(archive);
  return job === null ? archive : applyBackupChange(archive, { type: "fail", id: job.id, text, atMs }, entry);
}

/** Skips the WAL from the archived position to `toLsn`, and records the gap. */
function withGap(archive: WalArchive, toLsn: number, why: string): WalArchive {
  const { position, gaps } = archive;
  if (toLsn <= position.lsn) return archive;

  const last = gaps.at(-1);
  const extendsLast = last !== undefined && (last.toLsn === position.lsn || gaps.length >= MAX_GAPS);
  return {
    ...archive,
    // Timeline 0 makes the writer start at the beginning of the segment, whose header a restore needs.
    position: { ...position, timeline: 0, lsn: toLsn },
    gaps: extendsLast
      ? gaps.with(-1, { ...last, toLsn })
      : [...gaps, { fromLsn: position.lsn, toLsn, afterMs: position.atMs, why }],
  };
}

/**
 * Moves the archive to a new primary's history. The old primary may have archived WAL that the new one never received.
 * The position then moves back to the fork, and the WAL and backups after it are marked as abandoned.
 *
 * ```text
 * old timeline  ------+--- abandoned ---| position.lsn
 * new timeline        +------------------------>
 *                 resumeLsn
 * ```
 */
function switchHistory(archive: WalArchive, newHistory: WalHistory): WalArchive {
  const { position } = archive;
  // Known timelines keep their start time, because their history objects in the repository are immutable.
  const history = newHistory.map((entry) =>
    archive.history.find(({ timeline, beginLsn }) => timeline === entry.timeline && beginLsn === entry.beginLsn) ??
      entry
  );
  const resumeLsn = Math.min(position.lsn, sharedWalEnd(history, archive.history));
  const isBeforeFork = (defect: Defect): boolean => defect.kind !== "wal" || defect.fromLsn < resumeLsn;

  const abandoned = [...archive.abandoned];
  // Timeline 0 means that nothing was uploaded since the archive began, or since the last gap.
  const hasWalPastFork = resumeLsn < position.lsn && position.timeline > 0;
  if (hasWalPastFork) {
    abandoned.push({ timeline: position.timeline, forkLsn: resumeLsn, endLsn: position.lsn, atMs: position.atMs });
  }
  return {
    ...archive,
    history,
    firstLsn: Math.min(archive.firstLsn, resumeLsn),
    position: { ...position, lsn: resumeLsn },
    gaps: archive.gaps.filter(({ fromLsn }) => fromLsn < resumeLsn).map((gap) => ({
      ...gap,
      toLsn: Math.min(gap.toLsn, resumeLsn),
    })),
    backups: archive.backups.map((backup) => backup.endLsn <= resumeLsn ? backup : { ...backup, isAbandoned: true }),
    abandoned: abandoned.slice(-MAX_ABANDONED),
    missing: archive.missing.filter(isBeforeFork),
    damaged: archive.damaged.filter(isBeforeFork),
  };
}

/** Records that an operator holds a copy of the keys, provided that the copy is complete. */
function confirmKeys(state: ArchiveState, ids: readonly string[]): ArchiveState | ArchiveRefusal {
  const missing = state.keys.findLast(({ id }) => !ids.includes(id));
  if (!missing) return { ...state, keptKeys: state.keys.length };
  return refused(
    `Key ${missing.id} is missing from the copy. Copy ${BACKUP_KEYS_FILE} from a database node's pgraft directory ` +
      "again",
  );
}

/** Merges keys into the key ring. A change of the active key fails the active job, and marks all backups. */
function addKeys(
  state: ArchiveState,
  change: Extract<KeyChange, { type: "keys" }>,
  entry: ArchiveEntry,
): ArchiveState | ArchiveRefusal {
  const keys = withKeys(state.keys, change.keys, { replaces: change.replaces });
  if (keys.length > MAX_KEYS) return refused(`The limit of ${MAX_KEYS} backup keys has been reached`);
  const isSameActiveKey = keys.at(-1)?.id === state.keys.at(-1)?.id;
  if (!state.archive || isSameActiveKey) return { ...state, keys };

  // The active key has changed. Objects with the old key are no longer trusted, including those of a running job.
  const archive = failActiveJob(state.archive, "The backup key was rotated during the job", change.atMs, entry);
  if (isRefusal(archive)) return archive;
  const backups = archive.backups.map((backup) => ({ ...backup, hasOldKey: true as const }));
  return { ...state, keys, archive: { ...archive, backups } };
}
