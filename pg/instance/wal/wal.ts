/**
 * Inspects and edits an instance's `pg_wal` without querying the server.
 *
 * The cluster assigns each promotion its timeline number, whereas PostgreSQL picks the first number without a history
 * file. pgraft steers that choice with fillers for the numbers to skip (R17).
 *
 * For example, to promote from timeline 5 to 9, it writes fillers for 6, 7 and 8.
 *
 * @module
 */
import {
  destroy,
  destroyPath,
  type Lsn,
  nullIfMissing,
  numbersBetween,
  parseLsn,
  readTextFileIfExists,
  removeIfExists,
  syncPath,
} from "../../../base/mod.ts";
import type { ControlData } from "../host/control_file.ts";
import type { DataDir } from "../host/data_dir.ts";
import { writeDurably } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import { countCommits, type WalCount } from "./commit_count.ts";
import {
  historyFileName,
  listWalFiles,
  SEGMENT_FILE_NAME,
  segmentOf,
  segmentOfName,
  timelineOfName,
} from "./file_names.ts";
import {
  type HistoryFiles,
  historyPath,
  listHistory,
  readFork,
  type TimelineFork,
  writeFiller,
} from "./history_files.ts";
import { hasPageBefore, hasRecordAfter, recordAt, WalReader } from "./reader.ts";

/** How far a timeline may jump ahead. Each skipped number needs a filler file. */
const MAX_FILLERS = 10_000;
/** One call reads this much at most, so that a long backlog does not delay the agent's reports. */
const MAX_READ_BYTES = 8 * 1024 * 1024;

/** The end of the valid records in `pg_wal`. */
export interface FoundWalEnd {
  readonly lsn: Lsn;
  readonly timeline: number;
  /** Whether recovery needs WAL beyond this before the data is consistent. */
  readonly isShort: boolean;
}

/** The inputs of the search for the end of WAL. */
interface WalEndSearch {
  /** Identifies the server's run and the directory's content. A search resumes only while this is unchanged. */
  readonly run: string;
  /** How far the running server has replayed; null if unknown. */
  readonly replayLsn: Lsn | null;
}

/** A complete segment. */
export interface WalFile {
  readonly name: string;
  readonly bytes: Uint8Array;
}

/** The files in `pg_wal`: timelines, their fillers, and the segments. */
export class Wal {
  readonly #directory: string;
  /** The search for the end of WAL, which each call resumes. */
  #search: { run: string; reader: WalReader } | null = null;

  constructor(private readonly data: DataDir) {
    this.#directory = data.file("pg_wal");
  }

  /** Where a timeline branched off; null if its history file is missing or a filler. */
  history(timeline: number): Promise<TimelineFork | null> {
    return readFork(this.data.path, timeline);
  }

  /** The newest timeline in pg_control or in a real history file, whoever wrote it. */
  async newestTimeline(): Promise<number> {
    return await this.#newestOf(await listHistory(this.data.path));
  }

  async #newestOf({ newestReal }: HistoryFiles): Promise<number> {
    const control = await this.data.control();
    return Math.max(1, newestReal, control ? reachedTimeline(control) : 0);
  }

  /**
   * Makes the next promotion choose the given timeline (R17). PostgreSQL takes the first number that has no history
   * file, so every number in between gets one. They stay while this server is primary, since its standbys ask for each.
   */
  async createFillerHistory(target: number): Promise<void> {
    const files = await listHistory(this.data.path);
    const newest = await this.#newestOf(files);
    if (target <= newest || target - newest > MAX_FILLERS) {
      throw new InstanceError(
        "bad_setting",
        `Cannot switch to timeline ${target} in "${this.data.path}": the new timeline must be higher than ` +
          `${newest}, by at most ${MAX_FILLERS}`,
      );
    }

    // Fillers left by an earlier promotion that never happened would make PostgreSQL skip the target.
    for (const timeline of files.unusedFillers) {
      if (timeline >= target) await destroyPath(historyPath(this.data.path, timeline), { kind: "no_records" });
    }
    // Timeline 1 never has a history file.
    const missing = [...numbersBetween(2, target)].filter((timeline) => !files.timelines.has(timeline));
    // Write them concurrently, because this adds to the downtime. A filler truncated by a crash is still a comment.
    await Promise.all(missing.map((timeline) => writeFiller(historyPath(this.data.path, timeline))));
    if (missing.length > 0) await syncPath(this.#directory);
  }

  /**
   * Removes the fillers beyond the newest real timeline, which would lead recovery nowhere (R17).
   *
   * Those below it stay: recovery looks for newer timelines one number after the other, so without them it would not
   * find the real one, and a member would come up on an older timeline than it had acknowledged commits on.
   */
  async removeFillerHistory(): Promise<void> {
    const { unusedFillers } = await listHistory(this.data.path);
    for (const timeline of unusedFillers) {
      await destroyPath(historyPath(this.data.path, timeline), { kind: "no_records" });
    }
    if (unusedFillers.length > 0) await syncPath(this.#directory);
  }

  /**
   * Undoes a promotion of this stopped server that crashed before writing a record, and returns whether there was one.
   * Its history file and first segment contain nothing new, but would be mistaken for a manual promotion.
   */
  async undoPromotion(timeline: number): Promise<boolean> {
    const control = await this.data.control();
    if (!control || reachedTimeline(control) >= timeline) return false;
    const { path } = this.data;
    const history = historyFileName(timeline);
    const names = await listWalFiles(path, new RegExp(`^${history.slice(0, 8)}(?:\\.history|[0-9A-F]{16})$`));
    if (names.length === 0) return false;
    // A later timeline may descend from this one.
    if (await this.newestTimeline() > timeline) return false;

    const fork = await this.history(timeline);
    // A filler says that another promotion has skipped this number.
    if (!fork && names.includes(history)) return false;

    // A record after the fork means that the timeline has been used.
    if (fork && await recordAt(path, control.segmentBytes, fork.switchLsn)) return false;
    // The history file sorts first, so a crash in between leaves no timeline without its segment.
    for (const name of names) await destroyPath(`${this.#directory}/${name}`, { kind: "no_records" });
    await removeIfExists(`${this.#directory}/archive_status/${history}.ready`);
    await syncPath(this.#directory);
    return true;
  }

  /**
   * Removes a new timeline's first segment if its stream has ended before the first record (T46). It has only a part of
   * what the older timeline's file has, and hides the rest from recovery. No walreceiver may run.
   */
  async removeUnfinishedFork(): Promise<void> {
    const { path } = this.data;
    const control = await this.data.control();
    const names = await nullIfMissing(listWalFiles(path, SEGMENT_FILE_NAME)) ?? [];
    const name = names.pop();
    if (!control || !name) return;

    const timeline = timelineOfName(name);
    // Once recovery has entered the timeline, the data files depend on its WAL.
    if (reachedTimeline(control) >= timeline) return;

    // The newest segment must be the one with the fork, and must also exist on an older timeline.
    const { segmentBytes } = control;
    const fork = await this.history(timeline);
    const older = names.findLast((candidate) => candidate.endsWith(name.slice(8)));
    if (!fork || !older) return;
    const containsFork = segmentOfName(name, segmentBytes) === segmentOf(fork.switchLsn, segmentBytes);
    if (!containsFork) return;

    // It is redundant only if it has no record after the fork, and the older file reaches the fork.
    if (await recordAt(path, segmentBytes, fork.switchLsn)) return;
    const olderSegment = await Deno.readFile(`${this.#directory}/${older}`);
    if (!hasPageBefore(olderSegment, segmentBytes, fork.switchLsn)) return;
    await destroyPath(`${this.#directory}/${name}`, { kind: "no_records" });
    await syncPath(this.#directory);
  }

  /**
   * The newest timeline with a segment that holds the byte before `lsn` (R14). Later segments may be recycled ones, and
   * a timeline known only from its history file has none. The timeline that a standby reports may be outdated.
   */
  async timelineAt(lsn: Lsn): Promise<number | null> {
    const control = await this.data.control();
    if (!control || lsn <= 0) return null;
    const { segmentBytes } = control;
    const wanted = segmentOf(lsn - 1, segmentBytes);
    const names = await listWalFiles(this.data.path, /^[0-9A-F]{24}(\.partial)?$/);
    const timelines = names.filter((name) => segmentOfName(name, segmentBytes) === wanted).map(timelineOfName);
    return timelines.length === 0 ? null : Math.max(...timelines);
  }

  /**
   * The start of the contiguous local WAL that ends at `lsn`. Neither older WAL nor a `.partial` file can be streamed.
   */
  async oldestWalLsn(lsn: Lsn): Promise<Lsn | null> {
    const control = await this.data.control();
    if (!control || lsn <= 0) return null;
    const { segmentBytes } = control;
    const names = await listWalFiles(this.data.path, SEGMENT_FILE_NAME);
    const segments = new Set(names.map((name) => segmentOfName(name, segmentBytes)));
    let oldest = segmentOf(lsn - 1, segmentBytes);
    if (!segments.has(oldest)) return null;
    while (segments.has(oldest - 1)) oldest -= 1;
    return oldest * segmentBytes;
  }

  /**
   * Finds the end of WAL in the files (R37). Returns "reading" if it must be called again to get there, and null if the
   * directory has no valid pg_control.
   */
  async findWalEnd({ run, replayLsn }: WalEndSearch): Promise<FoundWalEnd | "reading" | null> {
    const data = this.data;
    // PostgreSQL copies the label into pg_control before it renames it, so the label is read first.
    const label = replayLsn === null ? await readTextFileIfExists(data.file("backup_label")) : null;
    const control = await data.control();
    if (!control) return null;

    const { segmentBytes } = control;
    // Start no earlier than the last restartpoint. A standby that cannot be queried keeps replaying and recycles older
    // WAL, whose absence would look like the end.
    const redoLsn = backupLabelStartLsn(label) ?? control.redoLsn;
    const startLsn = replayLsn === null ? redoLsn : Math.max(replayLsn, redoLsn);

    const previous = this.#search;
    let reader: WalReader | null = null;
    if (previous?.run === run && previous.reader.endLsn >= startLsn) {
      // Resume the previous search, which replay has not overtaken.
      reader = previous.reader;
    } else if (startLsn === redoLsn || await hasRecordAfter(data.path, segmentBytes, startLsn)) {
      // A record is known to start at the redo LSN. What follows the replay LSN needs the extra check, because it may
      // be a stale record in a recycled segment.
      reader = new WalReader(data.path, segmentBytes, startLsn);
      this.#search = { run, reader };
    }
    // Without a reader, no record follows the replayed WAL, so `startLsn` is its end.
    if (reader && !await reader.read(MAX_READ_BYTES)) return "reading";

    // A restartpoint during the read may have recycled the segments that were being read.
    if ((await data.control())?.redoLsn !== control.redoLsn) return "reading";
    const lsn = reader?.endLsn ?? startLsn;
    return {
      lsn,
      timeline: await this.timelineAt(lsn) ?? control.timeline,
      // Consistency requires the checkpoint record itself, and all WAL up to the minimum recovery point.
      isShort: lsn <= control.checkpointLsn || lsn < control.minRecoveryLsn,
    };
  }

  /** Discards the progress of `findWalEnd()`. Call it when a server has run, because that writes and recycles WAL. */
  forgetSearch(): void {
    this.#search = null;
  }

  /**
   * Counts the WAL that a rewind or clone discards, from the start of a record on; null if that is not possible (R29).
   */
  async countDiscardedWal(fromLsn: Lsn): Promise<WalCount | null> {
    const control = await this.data.control();
    if (!control) return null;
    return await countCommits(this.data.path, control.segmentBytes, fromLsn);
  }

  /** Durably copies all segments and histories into a new directory. */
  async copyTo(directory: string): Promise<void> {
    await Deno.mkdir(directory, { mode: 0o700 });
    for (const name of await listWalFiles(this.data.path, /^[0-9A-F]{8}/)) {
      await Deno.copyFile(`${this.#directory}/${name}`, `${directory}/${name}`);
      await syncPath(`${directory}/${name}`);
    }
    await syncPath(directory);
    await syncPath(`${directory}/..`);
  }

  /** Atomically copies a segment from the archive into `pg_wal` (R41). */
  async putWalFile({ name, bytes }: WalFile): Promise<void> {
    const path = `${this.#directory}/${name}`;
    await destroy(`Writing "${path}" over any shorter copy`, { kind: "superseded" }, () => writeDurably(path, bytes));
  }
}

/** The start LSN in the text of a `backup_label`; null if there is no valid label. */
export function backupLabelStartLsn(label: string | null): Lsn | null {
  const lsn = label?.match(/^START WAL LOCATION: (\S+)/)?.[1];
  return lsn === undefined ? null : parseLsn(lsn);
}

/** The newest timeline that the data files have reached. */
function reachedTimeline({ timeline, minRecoveryTimeline }: ControlData): number {
  return Math.max(timeline, minRecoveryTimeline);
}
