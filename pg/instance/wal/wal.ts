import {
  destroy,
  destroyPath,
  hex,
  type Lsn,
  nullIfMissing,
  numbersBetween,
  parseLsn,
  readTextFileIfExists,
  removeIfThere,
  syncPath,
} from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { writeDurably } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import {
  hasPageBefore,
  hasRecordAfter,
  listWalFiles,
  recordAt,
  segmentOf,
  segmentOfName,
  WalReader,
} from "./reader.ts";

/** PostgreSQL skips comments in history files, so a filler is one that has nothing else. */
export const FILLER_TEXT = "# Filler of pgraft: no server ever wrote this timeline.\n";

/** How far a timeline may jump ahead. Each skipped number needs a filler file. */
const MAX_FILLERS = 10_000;
/** One call reads this much at most, so that a long backlog does not delay the agent's reports. */
const MAX_READ_BYTES = 8 << 20;
/** A report must not hold up a rejoin, so more WAL than this is not counted. */
const MAX_COUNTED_BYTES = 2 ** 34;

const TRANSACTION = { manager: 1, operationMask: 0x70 };

/** `COMMIT` and `COMMIT PREPARED`. */
const COMMITS: readonly number[] = [0x00, 0x30];

const LOGICAL_MESSAGE_MANAGER = 21;

/** PostgreSQL's name of a timeline's history file. */
export function historyFileName(timeline: number): string {
  return `${hex(timeline, 8)}.history`;
}

/** The history files of a directory. */
interface HistoryFiles {
  readonly timelines: ReadonlySet<number>;
  /** The newest timeline with a real history file; 0 for none. */
  readonly newestReal: number;
  /** The fillers above it. */
  readonly idle: readonly number[];
}
/** Where the whole records in `pg_wal` end. */
export interface FoundWalEnd {
  readonly lsn: Lsn;
  readonly timeline: number;
  /** Whether recovery needs WAL beyond this before the data is consistent. */
  readonly isShort: boolean;
}

/** The inputs of the search for the end of WAL. */
interface WalEndQuestion {
  /** Identifies the server's run and the directory's content. A search resumes only while this is unchanged. */
  readonly run: string;
  /** How far the running server has replayed; null if unknown. */
  readonly replayLsn: Lsn | null;
}

/** The size and commit count of a WAL range. */
interface WalCount {
  /** The length of all records. */
  bytes: number;
  commits: number;
}
/** A whole segment. */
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

  #historyPath(timeline: number): string {
    return `${this.#directory}/${historyFileName(timeline)}`;
  }

  /** Reads only the newest files: each change of primary leaves some more. */
  async #listHistory(): Promise<HistoryFiles> {
    const timelines = (await listWalFiles(this.data.path, /^[0-9A-F]{8}\.history$/))
      .map((name) => parseInt(name, 16))
      .sort((a, b) => b - a);
    const idle: number[] = [];
    for (const timeline of timelines) {
      const text = await readTextFileIfExists(this.#historyPath(timeline));
      if (text === null || !FILLER_TEXT.startsWith(text)) break;
      idle.push(timeline);
    }
    return { timelines: new Set(timelines), newestReal: timelines[idle.length] ?? 0, idle };
  }

  /** The newest timeline in pg_control or in a real history file, whoever wrote it. */
  async newestTimeline(): Promise<number> {
    return await this.#newestOf(await this.#listHistory());
  }

  async #newestOf({ newestReal }: HistoryFiles): Promise<number> {
    const control = await this.data.control();
    return Math.max(1, newestReal, ...control ? [control.timeline, control.minRecoveryTimeline] : []);
  }

  /**
   * Makes the next promotion choose the given timeline (R17). PostgreSQL takes the first number that has no history
   * file, so every number in between gets one. They stay while this server is primary, since its standbys ask for each.
   */
  async createFillerHistory(target: number): Promise<void> {
    const files = await this.#listHistory();
    const newest = await this.#newestOf(files);
    if (target <= newest || target - newest > MAX_FILLERS) {
      throw new InstanceError(
        "bad_setting",
        `Timeline ${target} cannot be next in "${this.data.path}", which is on ${newest}: choose a higher one, by ${MAX_FILLERS} at most`,
      );
    }
    for (const timeline of files.idle) {
      if (timeline >= target) await destroyPath(this.#historyPath(timeline), { kind: "no_records" });
    }
    const missing = [...numbersBetween(2, target)].filter((timeline) => !files.timelines.has(timeline));
    // Concurrently, because writes are down. A filler truncated by a crash is still a comment.
    await Promise.all(missing.map((timeline) => layFiller(this.#historyPath(timeline))));
    if (missing.length > 0) await syncPath(this.#directory);
  }

  /**
   * Removes the fillers beyond the newest real timeline, which would lead recovery nowhere (R17).
   *
   * Those below it stay: recovery looks for newer timelines one number after the other, so without them it would not
   * find the real one, and a member would come up on an older timeline than it had acknowledged commits on.
   */
  async removeFillerHistory(): Promise<void> {
    const { idle } = await this.#listHistory();
    for (const timeline of idle) await destroyPath(this.#historyPath(timeline), { kind: "no_records" });
    if (idle.length > 0) await syncPath(this.#directory);
  }

  /**
   * Takes back a promotion of this stopped server that died before its first record, and returns whether there was one.
   * Its history file and its first segment hold nothing new, but would pass for a timeline that was promoted by hand.
   */
  async undoPromotion(timeline: number): Promise<boolean> {
    const control = await this.data.control();
    if (!control || Math.max(control.timeline, control.minRecoveryTimeline) >= timeline) return false;
    const { path } = this.data;
    const history = historyFileName(timeline);
    const names = await listWalFiles(path, new RegExp(`^${history.slice(0, 8)}(?:\\.history|[0-9A-F]{16})$`));
    if (names.length === 0 || await this.newestTimeline() > timeline) return false;
    const fork = await this.history(timeline);
    // A filler says that another promotion has skipped this number.
    if (!fork && names.includes(history)) return false;
    if (fork && await recordAt(path, control.segmentBytes, fork.switchLsn)) return false;
    // The history file sorts first, so a crash in between leaves no timeline without its segment.
    for (const name of names) await destroyPath(`${this.#directory}/${name}`, { kind: "no_records" });
    await removeIfThere(`${this.#directory}/archive_status/${history}.ready`);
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
    const names = await nullIfMissing(listWalFiles(path, /^[0-9A-F]{24}$/)) ?? [];
    const name = names.pop();
    if (!control || !name) return;
    const timeline = parseInt(name.slice(0, 8), 16);
    if (Math.max(control.timeline, control.minRecoveryTimeline) >= timeline) return;
    const { segmentBytes } = control;
    const fork = await this.history(timeline);
    const older = names.findLast((one) => one.endsWith(name.slice(8)));
    if (!fork || !older || segmentOfName(name, segmentBytes) !== segmentOf(fork.switchLsn, segmentBytes)) return;
    if (await recordAt(path, segmentBytes, fork.switchLsn)) return;
    if (!hasPageBefore(await Deno.readFile(`${this.#directory}/${older}`), segmentBytes, fork.switchLsn)) return;
    await destroyPath(`${this.#directory}/${name}`, { kind: "no_records" });
    await syncPath(this.#directory);
  }

  /** Where a timeline branched off, from its history file's last line; null when this directory does not know. */
  async history(timeline: number): Promise<{ readonly parent: number; readonly switchLsn: Lsn } | null> {
    const text = await readTextFileIfExists(this.#historyPath(timeline)) ?? "";
    const line = text.split("\n").findLast((each) => /^\s*\d/.test(each)) ?? "";
    const [, parent, lsn = ""] = /^\s*(\d+)\s+([0-9A-Fa-f]+\/[0-9A-Fa-f]+)/.exec(line) ?? [];
    const switchLsn = parseLsn(lsn);
    return switchLsn === null ? null : { parent: Number(parent), switchLsn };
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
    const timelines = (await listWalFiles(this.data.path, /^[0-9A-F]{24}(\.partial)?$/)).filter((name) =>
      segmentOfName(name, segmentBytes) === wanted
    ).map((name) => parseInt(name.slice(0, 8), 16));
    return timelines.length === 0 ? null : Math.max(...timelines);
  }

  /**
   * The start of the contiguous local WAL that ends at `lsn`. Neither older WAL nor a `.partial` file can be streamed.
   */
  async oldestLog(lsn: Lsn): Promise<Lsn | null> {
    const control = await this.data.control();
    if (!control || lsn <= 0) return null;
    const { segmentBytes } = control;
    const there = new Set(
      (await listWalFiles(this.data.path, /^[0-9A-F]{24}$/)).map((name) => segmentOfName(name, segmentBytes)),
    );
    let oldest = segmentOf(lsn - 1, segmentBytes);
    if (!there.has(oldest)) return null;
    while (there.has(oldest - 1)) oldest -= 1;
    return oldest * segmentBytes;
  }

  /**
   * Finds the end of WAL in the files (R37). Returns "reading" if it must be called again to get there, and null if the
   * directory has no valid pg_control.
   */
  async findWalEnd({ run, replayLsn }: WalEndQuestion): Promise<FoundWalEnd | "reading" | null> {
    const data = this.data;
    // PostgreSQL copies the label into pg_control before it renames it, so the label is read first.
    const label = replayLsn === null ? await readTextFileIfExists(data.file("backup_label")) : null;
    const control = await data.control();
    if (!control) return null;
    const { segmentBytes } = control;
    // A standby that answers no query replays on. WAL before its last restartpoint may be gone, which is not its end.
    const redoLsn = parseLsn(/^START WAL LOCATION: (\S+)/.exec(label ?? "")?.[1] ?? "") ?? control.redoLsn;
    const startLsn = Math.max(replayLsn ?? 0, redoLsn);
    const last = this.#search;
    let reader = last?.run === run && last.reader.endLsn >= startLsn ? last.reader : null;
    if (!reader && (startLsn === redoLsn || await hasRecordAfter(data.path, segmentBytes, startLsn))) {
      reader = new WalReader(data.path, segmentBytes, startLsn);
      this.#search = { run, reader };
    }
    if (reader && !await reader.read(MAX_READ_BYTES)) return "reading";
    if ((await data.control())?.redoLsn !== control.redoLsn) return "reading";
    const lsn = reader?.endLsn ?? startLsn;
    return {
      lsn,
      timeline: await this.timelineAt(lsn) ?? control.timeline,
      isShort: lsn <= control.checkpointLsn || lsn < control.minRecoveryLsn,
    };
  }

  /** A server writes and recycles WAL, so what was read before it started is out of date. */
  forgetSearch(): void {
    this.#search = null;
  }

  /**
   * Counts the WAL that a rewind or clone discards, from the start of a record on; null if that is not possible (R29).
   */
  async countDiscardedWal(fromLsn: Lsn): Promise<WalCount | null> {
    const control = await this.data.control();
    if (!control) return null;
    const count = { bytes: 0, commits: 0 };
    const probes = new Set<number>();
    const reader = new WalReader(
      this.data.path,
      control.segmentBytes,
      fromLsn,
      ({ bytes, xid, manager, operation, head }) => {
        count.bytes += bytes;
        const isProbe = manager === LOGICAL_MESSAGE_MANAGER && String.fromCharCode(...head).endsWith("pgraft\0");
        if (isProbe) probes.add(xid);
        const isCommit = manager === TRANSACTION.manager && COMMITS.includes(operation & TRANSACTION.operationMask);
        if (isCommit && !probes.delete(xid)) count.commits++;
      },
    );
    return await reader.read(MAX_COUNTED_BYTES) && count.bytes > 0 ? count : null;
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

/**
 * Creates a filler atomically: a server in recovery keeps probing for newer timelines, and exits if it cannot open such
 * a file. Unlike a rename, a link never replaces an existing file.
 */
async function layFiller(path: string): Promise<void> {
  const draft = `${path}.pgraft-new`;
  await removeIfThere(draft);
  await Deno.writeTextFile(draft, FILLER_TEXT, { mode: 0o600, createNew: true });
  await syncPath(draft);
  await Deno.link(draft, path);
  await Deno.remove(draft);
}
