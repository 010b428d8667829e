import { applyBackupChange, assignBackupJob } from "./apply_backups.ts";
import { sharedWalEnd, type WalHistory } from "./history.ts";
import { applyKeyChange } from "./key_ring.ts";
import type {
  ArchiveCommand,
  ArchiveEntry,
  ArchiveIdentity,
  ArchiveResult,
  ArchiveState,
  PrimaryArchiveChange,
  WalArchive,
} from "./types.ts";

/** More gaps are merged, which only makes less count as restorable. */
const MAX_GAPS = 20;
const NOT_BEGUN = "There is no archive; pgraft ctl backup list says why";

/** Applies a committed command. */
export function applyArchiveCommand(
  state: ArchiveState,
  command: ArchiveCommand,
  entry: ArchiveEntry,
): { readonly state: ArchiveState; readonly result: ArchiveResult } {
  const next = nextState(state, command, entry);
  return typeof next === "string"
    ? { state, result: { kind: "refused", why: next } }
    : {
      state: next,
      result: { kind: "done", newestJob: next.archive?.jobs.at(-1) ?? null },
    };
}

function nextState(
  state: ArchiveState,
  command: ArchiveCommand,
  entry: ArchiveEntry,
): ArchiveState | string {
  if (command.type === "target") {
    const { [command.member]: _former, ...others } = state.targets;
    return {
      ...state,
      targets: command.report
        ? { ...others, [command.member]: command.report }
        : others,
    };
  }
  if (command.type === "keys" || command.type === "keys_kept") {
    return applyKeyChange(state, command, entry);
  }
  if ("epoch" in command && command.epoch !== entry.openEpoch) {
    return `Epoch ${command.epoch} has ended`;
  }
  if (command.type === "command") {
    return { ...state, command: command.progress };
  }
  if (command.type === "end") return { ...state, archive: null };
  if (command.type === "begin") {
    return {
      ...state,
      archive: newArchive(command.identity, command.epoch, command.history),
    };
  }
  if (state.archive === null) return NOT_BEGUN;
  const archive = "epoch" in command
    ? applyPrimaryChange(state.archive, command, command.epoch)
    : applyBackupChange(state.archive, command, entry);
  return typeof archive === "string" ? archive : { ...state, archive };
}

function newArchive(
  identity: ArchiveIdentity,
  epoch: number,
  history: WalHistory,
): WalArchive {
  const position = { timeline: 0, lsn: identity.firstLsn, atMs: 0 };
  return {
    ...identity,
    epoch,
    history,
    position,
    trouble: null,
    gaps: [],
    backups: [],
    garbage: [],
    jobs: [],
    tested: null,
  };
}

function applyPrimaryChange(
  archive: WalArchive,
  change: Exclude<PrimaryArchiveChange, { type: "begin" | "end" | "command" }>,
  epoch: number,
): WalArchive | string {
  switch (change.type) {
    case "resume":
      return archive.epoch === epoch
        ? archive
        : { ...onHistory(archive, change.history), epoch };
    case "advance":
      return change.archive === archive.id &&
          change.fromLsn === archive.position.lsn
        ? { ...archive, position: change.to, trouble: null }
        : "The archive has moved on";
    case "gap":
      return withGap(archive, change.toLsn, change.why);
    case "trouble":
      return { ...archive, trouble: change.why };
    case "assign":
      return assignBackupJob(archive, change, epoch);
  }
}

function withGap(archive: WalArchive, toLsn: number, why: string): WalArchive {
  const { position, gaps } = archive;
  if (toLsn <= position.lsn) return archive;
  const last = gaps.at(-1);
  return {
    ...archive,
    // The next tail then begins with its segment, whose header a restore needs.
    position: { ...position, timeline: 0, lsn: toLsn },
    gaps: last && (last.toLsn === position.lsn || gaps.length >= MAX_GAPS)
      ? gaps.with(-1, { ...last, toLsn })
      : [...gaps, {
        fromLsn: position.lsn,
        toLsn,
        afterMs: position.atMs,
        why,
      }],
  };
}

/** The old primary may have archived WAL that the new one lacks. The new one goes on from where they part. */
function onHistory(archive: WalArchive, history: WalHistory): WalArchive {
  const lsn = Math.min(
    archive.position.lsn,
    sharedWalEnd(history, archive.history),
  );
  return {
    ...archive,
    history,
    firstLsn: Math.min(archive.firstLsn, lsn),
    position: { ...archive.position, lsn },
    gaps: archive.gaps.filter(({ fromLsn }) => fromLsn < lsn).map((gap) => ({
      ...gap,
      toLsn: Math.min(gap.toLsn, lsn),
    })),
    backups: archive.backups.map((one) =>
      one.endLsn <= lsn ? one : { ...one, isAbandoned: true }
    ),
  };
}
