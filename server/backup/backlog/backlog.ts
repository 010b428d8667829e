/**
 * Retains WAL until it is archived. Every database node does so, because any of them may become the primary that has to
 * finish the upload.
 *
 * A replication slot first holds the segments in `pg_wal`. Those that wait longer are copied to a directory outside the
 * data directory, where they survive a rewind or a clone. Nodes fetch missing segments from each other.
 *
 * @module
 */
import { join } from "node:path";
import {
  destroyPath,
  listNames,
  type Lsn,
  nullIfMissing,
  numbersBetween,
  pathExists,
  readFully,
  writePrivateFile,
} from "../../../base/mod.ts";
import {
  backlogStartLsn,
  type Bytes,
  hasOwnWalPages,
  headOfHistory,
  timelineOfSegment,
  type WalRange,
} from "../../../pg/backup/archive/mod.ts";
import {
  ARCHIVE_SLOT,
  freeBytesAt,
  measureWalSpace,
  rewindMarker,
  segmentOf,
  segmentOfName,
  walSegmentName,
} from "../../../pg/instance/mod.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { BACKLOG_DIRECTORY } from "../../platform/state/data_directory.ts";
import { archivingMembers, type BackupMember, type ServingInstance } from "../member.ts";
import { advanceArchiveSlot, dropArchiveSlot } from "./slot.ts";

/** How long a segment waits before it is copied. Normally it is archived sooner. */
const SAVE_AFTER_MS = 4000;
const RETRY_MISSING_MS = 30_000;
const MAX_SAVES_PER_ROUND = 16;
/** The free space that the backlog needs in order to grow, and below which it shrinks. */
const FREE_BYTES = { toGrow: 512 * 1024 ** 2, toStay: 256 * 1024 ** 2 };
/** A saved segment's name: the system identifier and the WAL file's name. */
const SAVED_NAME = /^\d+-([0-9A-F]{24})$/;

/** Returns the range of a complete segment, with the timeline in its file name. */
export function wholeSegmentOf({ history, segmentBytes }: ServingInstance, segment: number): WalRange {
  return {
    timeline: timelineOfSegment(history, segment, segmentBytes),
    startLsn: segment * segmentBytes,
    endLsn: (segment + 1) * segmentBytes,
  };
}

/** The name of the file that has a range. */
export function walFileOf({ segmentBytes }: ServingInstance, { timeline, startLsn }: WalRange): string {
  return walSegmentName(timeline, segmentOf(startLsn, segmentBytes), segmentBytes);
}

function savedNameOf(serving: ServingInstance, range: WalRange): string {
  return `${serving.systemId}-${walFileOf(serving, range)}`;
}

/** Reads a range from a segment file. Returns null if the file is missing, too short or recycled. */
async function readRange(
  path: string,
  { segmentBytes }: ServingInstance,
  { startLsn, endLsn }: WalRange,
): Promise<Bytes | null> {
  using file = await nullIfMissing(Deno.open(path));
  if (file === null) return null;
  const bytes = new Uint8Array(endLsn - startLsn);
  await file.seek(startLsn % segmentBytes, Deno.SeekMode.Start);
  // PostgreSQL renames a file before it recycles it, so the name must still exist after the read.
  const isComplete = await readFully(file, bytes) === bytes.length && await pathExists(path);
  return isComplete && hasOwnWalPages(bytes, startLsn) ? bytes : null;
}

/**
 * Returns the finished segments that pgraft's archive or the user's `archive_command` still needs, within the limit.
 */
function wantedSegments(member: BackupMember, serving: ServingInstance, endLsn: Lsn, limitBytes: number): number[] {
  const { archive, command } = member.state();
  const numberOf = (lsn = Infinity): number => segmentOf(lsn, serving.segmentBytes);
  // The primary's PostgreSQL itself retains the segments of its own timeline for archive_command.
  const commandEnd = serving.role === "primary" ? numberOf(headOfHistory(serving.history).beginLsn) : Infinity;
  const archiveStart = numberOf(archive?.position.lsn);
  const commandStart = numberOf(command?.lsn);
  const oldestAllowed = numberOf(backlogStartLsn(endLsn, limitBytes, serving.segmentBytes));

  const first = Math.max(Math.min(archiveStart, commandStart), oldestAllowed);
  return [...numbersBetween(first, numberOf(endLsn))].filter((segment) =>
    segment >= archiveStart || segment < commandEnd
  );
}

/** One node's unarchived WAL. */
export class WalBacklog {
  readonly #member: BackupMember;
  readonly #directory: string;
  /** The instance as of the last round, and the segment that it was writing. */
  #last: { readonly serving: ServingInstance; readonly head: number } | null = null;
  /** When to save each segment that waits, and whether that has failed before. */
  #waiting = new Map<number, { readonly dueMs: number; readonly isMissing: boolean }>();
  /** Whether a slot or saved segments may exist, which must be removed when archiving is turned off. */
  #needsCleanup = true;
  #availableBytes = Infinity;
  /** The size of the saved segments, if they are on another disk than `pg_wal`; else 0. */
  #otherDiskBytes = 0;

  constructor(member: BackupMember) {
    this.#member = member;
    this.#directory = join(member.node.config.node.dataDir, BACKLOG_DIRECTORY);
  }

  /** How much unarchived WAL is retained before the oldest is dropped. */
  get limitBytes(): number {
    return this.#member.settings.maxBacklogBytes ?? this.#availableBytes / 2;
  }

  /** Measures the space available for WAL: the free space plus the WAL on that disk (R41), including saved segments. */
  async #measureSpace({ segmentBytes }: ServingInstance): Promise<void> {
    const member = this.#member;
    const saved = await nullIfMissing(Deno.stat(this.#directory));
    const wal = await Deno.stat(member.walPath());
    const savedBytes = (await listNames(this.#directory)).length * segmentBytes;
    this.#otherDiskBytes = saved?.dev === wal.dev ? 0 : savedBytes;
    this.#availableBytes = (await measureWalSpace(member.local.instance.data) ?? Infinity) + savedBytes -
      this.#otherDiskBytes;
  }

  /**
   * Runs one round: releases archived segments, advances the slot, and saves the segments that have waited too long.
   */
  async keep(serving: ServingInstance): Promise<void> {
    const member = this.#member;
    const { archive, command } = member.state();
    if (!archive && !command) {
      // The primary creates the slot before it begins an archive, so keep it if one is about to begin.
      if (member.readyRepository()) this.#needsCleanup = true;
      else if (this.#needsCleanup) await this.#releaseAll();
      return;
    }
    this.#needsCleanup = true;
    // Until the new primary has resumed the archive, its position may be on another history.
    if (archive && archive.epoch !== serving.epoch) return;

    const endLsn = await member.walEnd(serving);
    const head = segmentOf(endLsn, serving.segmentBytes);
    this.#last = { serving, head };
    const oldestLsn = Math.min(archive?.position.lsn ?? endLsn, command?.lsn ?? endLsn);
    if (endLsn - oldestLsn > serving.segmentBytes) await this.#measureSpace(serving);

    const wanted = wantedSegments(member, serving, endLsn, this.limitBytes);
    const saved = await this.#release(serving, head, new Set(wanted));
    const fresh = { dueMs: member.node.clock.nowMs() + SAVE_AFTER_MS, isMissing: false };
    this.#waiting = new Map(
      wanted.filter((segment) => !saved.has(segment)).map((segment) => [segment, this.#waiting.get(segment) ?? fresh]),
    );

    const heldSegment = await this.#oldestToHold(wanted, head);
    try {
      await advanceArchiveSlot(member, heldSegment * serving.segmentBytes);
    } finally {
      await this.#saveDue(serving);
    }
  }

  /** Returns the oldest segment that the slot should hold in `pg_wal`. On a nearly full disk it holds nothing back. */
  async #oldestToHold(wanted: readonly number[], head: number): Promise<number> {
    const [firstUnsaved = head] = [...this.#waiting].find(([, { isMissing }]) => !isMissing) ?? [];
    // Copies on another disk are not relied on: it may be much smaller, and they are deleted when it fills.
    const oldest = this.#otherDiskBytes > 0 ? wanted[0] ?? head : firstUnsaved;
    if (oldest === head) return head;
    return await freeBytesAt(this.#member.walPath()) >= FREE_BYTES.toStay ? oldest : head;
  }

  /**
   * Saves all waiting segments before a clone replaces `pg_wal`. Other nodes may lack them if they were just cloned.
   */
  async saveBeforeClone(): Promise<void> {
    const { node } = this.#member;
    if (this.#last === null || await pathExists(rewindMarker(node.config.postgresql.dataDir))) return;
    const { serving } = this.#last;
    for (const segment of [...this.#waiting.keys()]) {
      if (node.signal.aborted || await freeBytesAt(this.#directory) < FREE_BYTES.toGrow) return;
      const range = wholeSegmentOf(serving, segment);
      const bytes = await readRange(this.#member.walPath(walFileOf(serving, range)), serving, range);
      if (bytes) await this.#save(serving, segment, bytes);
    }
  }

  /** Reads WAL from this node, or else from another if the segment is complete. Returns null if no node has it. */
  async read(serving: ServingInstance, range: WalRange): Promise<Bytes | null> {
    const { ha, node } = this.#member;
    const local = await this.#readIfSafe(serving, range);
    if (local || range.endLsn % serving.segmentBytes !== 0) return local;
    for (const id of archivingMembers(ha.state())) {
      if (id === node.id || ha.reports.isLost(id)) continue;
      const segment = await this.#download(id, serving, range);
      if (segment) return segment.subarray(range.startLsn - (range.endLsn - serving.segmentBytes));
    }
    return null;
  }

  /** Downloads the segment that contains a range. Returns null unless it is complete and valid. */
  async #download(id: number, serving: ServingInstance, range: WalRange): Promise<Bytes | null> {
    const { node } = this.#member;
    const bytes = new Uint8Array(serving.segmentBytes);
    let length = 0;
    try {
      for await (const chunk of node.download(id, savedNameOf(serving, range), node.signal)) {
        bytes.set(chunk, length);
        length += chunk.length;
      }
    } catch (error) {
      // Whether that node lacks the segment, is unreachable or sends too much, the next node must still be tried.
      logAtDebug("A WAL segment was not downloaded")(error);
    }
    return length === bytes.length && hasOwnWalPages(bytes, range.endLsn - serving.segmentBytes) ? bytes : null;
  }

  /** Reads a finished segment for another node. */
  async serve(name: string): Promise<Bytes | null> {
    const [, file] = SAVED_NAME.exec(name) ?? [];
    if (file === undefined) return null;
    const saved = await nullIfMissing(Deno.readFile(join(this.#directory, name)));
    if (saved || this.#last === null) return saved;

    const { serving, head } = this.#last;
    const segment = segmentOfName(file, serving.segmentBytes);
    const range = wholeSegmentOf(serving, segment);
    return segment < head && savedNameOf(serving, range) === name ? await this.#readIfSafe(serving, range) : null;
  }

  /** Reads WAL from this node's disk. The caller knows that the data directory has not been rewound. */
  async readLocal(serving: ServingInstance, range: WalRange): Promise<Bytes | null> {
    return await readRange(this.#member.walPath(walFileOf(serving, range)), serving, range) ??
      await this.#readSaved(serving, range);
  }

  /** Like `readLocal`, but trusts `pg_wal` only if PostgreSQL is still serving after the read. */
  async #readIfSafe(serving: ServingInstance, range: WalRange): Promise<Bytes | null> {
    const bytes = await this.readLocal(serving, range);
    // Otherwise a rewind may have been replacing its files.
    return this.#member.roleIn(serving.epoch) ? bytes : await this.#readSaved(serving, range);
  }

  #readSaved(serving: ServingInstance, range: WalRange): Promise<Bytes | null> {
    return readRange(join(this.#directory, savedNameOf(serving, range)), serving, range);
  }

  /** Removes the saved segments that are not wanted, and returns the others. */
  async #release(serving: ServingInstance, head: number, wanted: ReadonlySet<number>): Promise<Set<number>> {
    const kept = new Set<number>();
    for (const name of await listNames(this.#directory)) {
      const segment = segmentOfName(SAVED_NAME.exec(name)?.[1] ?? "", serving.segmentBytes);
      // After a rewind, PostgreSQL may not have replayed as far as before, so segments beyond its head stay.
      const isWanted = (wanted.has(segment) || segment >= head) &&
        name === savedNameOf(serving, wholeSegmentOf(serving, segment));
      // When space is short, the oldest segments are dropped until enough is free.
      if (isWanted && (kept.size > 0 || await freeBytesAt(this.#directory) >= FREE_BYTES.toStay)) kept.add(segment);
      else await destroyPath(join(this.#directory, name), { kind: isWanted ? "no_room" : "unwanted" });
    }
    return kept;
  }

  async #saveDue(serving: ServingInstance): Promise<void> {
    const { clock, signal } = this.#member.node;
    const due = [...this.#waiting].filter(([, { dueMs }]) => dueMs <= clock.nowMs());
    for (const [segment] of due.slice(0, MAX_SAVES_PER_ROUND)) {
      // On a separate disk, the backlog leaves at least as much space free as it occupies.
      const reserveBytes = Math.max(FREE_BYTES.toGrow, this.#otherDiskBytes);
      if (signal.aborted || await freeBytesAt(this.#directory) < reserveBytes) return;

      const range = wholeSegmentOf(serving, segment);
      const bytes = await this.read(serving, range);
      if (bytes === null) {
        this.#waiting.set(segment, { dueMs: clock.nowMs() + RETRY_MISSING_MS, isMissing: true });
        continue;
      }
      await this.#save(serving, segment, bytes);
    }
  }

  async #save(serving: ServingInstance, segment: number, bytes: Bytes): Promise<void> {
    await Deno.mkdir(this.#directory, { recursive: true, mode: 0o700 });
    await writePrivateFile(join(this.#directory, savedNameOf(serving, wholeSegmentOf(serving, segment))), bytes);
    this.#waiting.delete(segment);
  }

  async #releaseAll(): Promise<void> {
    const { dataDir } = this.#member.node.config.postgresql;
    if (await pathExists(join(dataDir, "pg_replslot", ARCHIVE_SLOT))) await dropArchiveSlot(this.#member);
    await destroyPath(this.#directory, { kind: "unwanted" });
    this.#needsCleanup = false;
  }
}
