import { readdir } from "node:fs/promises";
import { join } from "node:path";
import {
  type Lsn,
  parseLsn,
  readTextFileIfExists,
  removeIfThere,
  syncPath,
} from "../../base/mod.ts";
import { readControl } from "./control_file.ts";
import { InstanceError } from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";
import type { FoundWalEnd, WalCount, WalEndQuestion } from "./types.ts";
import { hasRecordAfter, WalReader } from "./wal_reader.ts";

/** PostgreSQL skips comments in history files, so a filler is one that has nothing else. */
const FILLER_TEXT = "# Filler of pgraft: no server ever wrote this timeline.\n";

/** A bound on how far a timeline may be ahead; each number on the way is a file. */
const MAX_FILLERS = 10_000;
/** A WAL segment's name: the timeline, then the segment number in two halves. */
const SEGMENT_NAME = /^([0-9A-F]{8})([0-9A-F]{8})([0-9A-F]{8})(\.partial)?$/;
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
  return `${timeline.toString(16).toUpperCase().padStart(8, "0")}.history`;
}

function walDir(context: InstanceContext): string {
  return join(context.dataDir, "pg_wal");
}

/** The history files of a directory. */
interface HistoryFiles {
  readonly timelines: ReadonlySet<number>;
  /** The newest timeline with a real history file; 0 for none. */
  readonly newestReal: number;
  /** The fillers above it. */
  readonly idle: readonly number[];
}

function historyPath(context: InstanceContext, timeline: number): string {
  return join(walDir(context), historyFileName(timeline));
}

/** Reads only the newest files: each change of primary leaves some more. */
async function listHistory(context: InstanceContext): Promise<HistoryFiles> {
  const timelines = (await readdir(walDir(context)))
    .filter((name) => /^[0-9A-F]{8}\.history$/.test(name))
    .map((name) => parseInt(name, 16)).sort((a, b) => b - a);
  const idle: number[] = [];
  for (const timeline of timelines) {
    const text = await readTextFileIfExists(historyPath(context, timeline));
    if (text === null || !FILLER_TEXT.startsWith(text)) break;
    idle.push(timeline);
  }
  const newestReal = timelines[idle.length] ?? 0;
  return { timelines: new Set(timelines), newestReal, idle };
}

/** The newest timeline in pg_control or in a real history file. */
async function newestTimeline(
  context: InstanceContext,
  { newestReal }: HistoryFiles,
): Promise<number> {
  const control = await readControl(context.dataDir);
  const known = typeof control === "string"
    ? []
    : [control.timeline, control.minRecoveryTimeline];
  return Math.max(1, ...known, newestReal);
}

/** The newest timeline of the directory, whoever wrote it. */
export async function findNewestTimeline(
  context: InstanceContext,
): Promise<number> {
  return await newestTimeline(context, await listHistory(context));
}

/**
 * Creates a filler atomically: a server in recovery keeps probing for newer timelines, and exits if it cannot open
 * such a file. Unlike a rename, a link never replaces an existing file.
 */
async function layFiller(
  context: InstanceContext,
  timeline: number,
): Promise<void> {
  const path = historyPath(context, timeline);
  const draft = `${path}.pgraft-new`;
  await removeIfThere(draft);
  await Deno.writeTextFile(draft, FILLER_TEXT, {
    mode: 0o600,
    createNew: true,
  });
  await syncPath(draft);
  await Deno.link(draft, path);
  await Deno.remove(draft);
}

/**
 * R17: makes the next promotion take a timeline. PostgreSQL takes the first number that has no history file, so
 * every number in between gets one. They stay while this server is primary, since its standbys ask for each.
 */
export async function createFillerHistory(
  context: InstanceContext,
  target: number,
): Promise<void> {
  const files = await listHistory(context);
  const newest = await newestTimeline(context, files);
  if (target <= newest || target - newest > MAX_FILLERS) {
    throw new InstanceError(
      "bad_setting",
      `Timeline ${target} cannot be next in "${context.dataDir}", which is on ${newest}: choose a higher one, by ${MAX_FILLERS} at most`,
    );
  }
  for (const timeline of files.idle) {
    if (timeline >= target) await Deno.remove(historyPath(context, timeline));
  }
  const missing: number[] = [];
  for (let timeline = 2; timeline < target; timeline++) {
    if (!files.timelines.has(timeline)) missing.push(timeline);
  }
  // Concurrently, because writes are down. A filler truncated by a crash is still a comment.
  await Promise.all(missing.map((timeline) => layFiller(context, timeline)));
  if (missing.length > 0) await syncPath(walDir(context));
}

/**
 * R17: removes the fillers beyond the newest real timeline, which would lead recovery nowhere.
 *
 * Those below it stay: recovery looks for newer timelines one number after the other, so without
 * them it would not find the real one, and a member would come up on an older timeline than it had
 * acknowledged commits on.
 */
export async function removeFillerHistory(
  context: InstanceContext,
): Promise<void> {
  const { idle } = await listHistory(context);
  for (const timeline of idle) {
    await Deno.remove(historyPath(context, timeline));
  }
  if (idle.length > 0) await syncPath(walDir(context));
}

/** Where a timeline branched off, from its history file's last line. */
export async function readTimelineFork(
  context: InstanceContext,
  timeline: number,
): Promise<{ parent: number; switchLsn: Lsn } | null> {
  const text = await readTextFileIfExists(historyPath(context, timeline));
  const line = (text ?? "").split("\n").filter((each) => /^\s*\d/.test(each))
    .at(-1);
  const match = /^\s*(\d+)\s+([0-9A-Fa-f]+\/[0-9A-Fa-f]+)/.exec(line ?? "");
  const switchLsn = parseLsn(match?.[2] ?? "");
  return switchLsn === null ? null : { parent: Number(match?.[1]), switchLsn };
}

interface Segment {
  readonly timeline: number;
  /** The segment number. */
  readonly number: number;
  /** The last segment of an ended timeline, which cannot be streamed. */
  readonly isPartial: boolean;
}

async function listSegments(
  context: InstanceContext,
  segmentBytes: number,
): Promise<Segment[]> {
  const perHigh = 2 ** 32 / segmentBytes;
  const found: Segment[] = [];
  for (const name of await readdir(walDir(context))) {
    const match = SEGMENT_NAME.exec(name);
    if (match === null) continue;
    const [timeline = 0, high = 0, low = 0] = match.slice(1, 4).map((part) =>
      parseInt(part, 16)
    );
    const isPartial = match[4] !== undefined;
    found.push({ timeline, number: high * perHigh + low, isPartial });
  }
  return found;
}

/**
 * The newest timeline with a segment that holds the byte before `lsn` (R14). Later segments may be recycled ones, and
 * a timeline known only from its history file has none.
 */
export async function timelineAt(
  context: InstanceContext,
  lsn: Lsn,
): Promise<number | null> {
  const control = await readControl(context.dataDir);
  if (typeof control === "string" || lsn <= 0) return null;
  const wanted = Math.floor((lsn - 1) / control.segmentBytes);
  const timelines = (await listSegments(context, control.segmentBytes))
    .filter(({ number }) => number === wanted)
    .map(({ timeline }) => timeline);
  return timelines.length === 0 ? null : Math.max(...timelines);
}

/**
 * The start of the contiguous local WAL that ends at `lsn`. Older WAL cannot be streamed from here.
 */
export async function oldestWalLsn(
  context: InstanceContext,
  lsn: Lsn,
): Promise<Lsn | null> {
  const control = await readControl(context.dataDir);
  if (typeof control === "string" || lsn <= 0) return null;
  const { segmentBytes } = control;
  const whole = (await listSegments(context, segmentBytes))
    .filter(({ isPartial }) => !isPartial);
  const there = new Set(whole.map(({ number }) => number));
  let oldest = Math.floor((lsn - 1) / segmentBytes);
  if (!there.has(oldest)) return null;
  while (there.has(oldest - 1)) oldest -= 1;
  return oldest * segmentBytes;
}

/**
 * Finds the end of WAL in the files (R37). Returns "reading" if it must be called again to get there, and null if the
 * directory has no valid pg_control.
 */
export async function findWalEnd(
  context: InstanceContext,
  { run, replayLsn }: WalEndQuestion,
): Promise<FoundWalEnd | "reading" | null> {
  const { dataDir, walSearch } = context;
  // PostgreSQL copies the label into pg_control before it renames it, so the label is read first.
  const label = replayLsn === null
    ? await readTextFileIfExists(join(dataDir, "backup_label"))
    : null;
  const control = await readControl(dataDir);
  if (typeof control === "string") return null;
  const { segmentBytes } = control;
  const { last } = walSearch;
  let reader = last?.run === run && last.reader.endLsn >= (replayLsn ?? 0)
    ? last.reader
    : null;
  const labelLsn = parseLsn(
    /^START WAL LOCATION: (\S+)/.exec(label ?? "")?.[1] ?? "",
  );
  const startLsn = replayLsn ?? labelLsn ?? control.redoLsn;
  if (
    reader === null &&
    (replayLsn === null ||
      await hasRecordAfter(dataDir, segmentBytes, replayLsn))
  ) {
    reader = new WalReader(dataDir, segmentBytes, startLsn);
    walSearch.last = { run, reader };
  }
  if (reader && !await reader.read(MAX_READ_BYTES)) return "reading";
  const lsn = reader?.endLsn ?? startLsn;
  return {
    lsn,
    timeline: await timelineAt(context, lsn) ?? control.timeline,
    isShort: lsn <= control.checkpointLsn || lsn < control.minRecoveryLsn,
  };
}

/** Counts the WAL from the start of a record on; null if that is not possible (R29). */
export async function countDiscardedWal(
  { dataDir }: InstanceContext,
  fromLsn: Lsn,
): Promise<WalCount | null> {
  const control = await readControl(dataDir);
  if (typeof control === "string") return null;
  const count: WalCount = { bytes: 0, commits: 0 };
  const probes = new Set<number>();
  const reader = new WalReader(
    dataDir,
    control.segmentBytes,
    fromLsn,
    ({ bytes, xid, manager, operation, head }) => {
      count.bytes += bytes;
      const isProbe = manager === LOGICAL_MESSAGE_MANAGER &&
        String.fromCharCode(...head).endsWith("pgraft\0");
      if (isProbe) probes.add(xid);
      const isCommit = manager === TRANSACTION.manager &&
        COMMITS.includes(operation & TRANSACTION.operationMask);
      if (isCommit && !probes.delete(xid)) count.commits++;
    },
  );
  const isWhole = await reader.read(MAX_COUNTED_BYTES);
  return isWhole && count.bytes > 0 ? count : null;
}
