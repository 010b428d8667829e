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
import { type Lsn, numbersBetween, pathExists } from "../../../base/mod.ts";
import { backlogStartLsn, type Bytes, headOfHistory } from "../../../pg/backup/archive/mod.ts";
import { ARCHIVE_SLOT, freeBytesAt, measureWalSpace, rewindMarker, segmentOf } from "../../../pg/instance/mod.ts";
import { BACKLOG_DIRECTORY } from "../../platform/state/data_directory.ts";
import type { BackupMember, ServingInstance } from "../member.ts";
import { SaveQueue } from "./save_queue.ts";
import { MIN_FREE_BYTES, SavedSegments, segmentOfSavedName } from "./saved_segments.ts";
import { wholeSegmentOf } from "./segment_files.ts";
import { advanceArchiveSlot, dropArchiveSlot } from "./slot.ts";
import { WalRangeReader } from "./wal_reader.ts";

const MAX_SAVES_PER_ROUND = 16;

interface BacklogSpace {
  /** The free space on the disk of `pg_wal`, plus the WAL and saved segments that are already there. */
  readonly availableBytes: number;
  /** The size of the saved segments that are on another disk. */
  readonly otherDiskBytes: number;
}

/**
 * Returns the finished segments that pgraft's archive or the user's `archive_command` still needs, within the limit.
 * That is the union of two ranges, without the segments before `oldestAllowed`:
 *
 * - The archive needs [archiveStart, current).
 * - The command needs [commandStart, commandEnd).
 */
function wantedSegments(member: BackupMember, serving: ServingInstance, endLsn: Lsn, limitBytes: number): number[] {
  const { archive, command } = member.state();
  const { role, history, segmentBytes } = serving;
  const segmentAt = (lsn: Lsn): number => segmentOf(lsn, segmentBytes);

  const current = segmentAt(endLsn);
  const archiveStart = archive ? segmentAt(archive.position.lsn) : current;
  const commandStart = command ? segmentAt(command.lsn) : current;
  // The primary's PostgreSQL itself retains the segments of its own timeline for archive_command.
  const commandEnd = role === "primary" ? segmentAt(headOfHistory(history).beginLsn) : current;
  const oldestAllowed = segmentAt(backlogStartLsn(endLsn, limitBytes, segmentBytes));

  const first = Math.max(Math.min(archiveStart, commandStart), oldestAllowed);
  return [...numbersBetween(first, current)].filter((segment) => segment >= archiveStart || segment < commandEnd);
}

/** One node's unarchived WAL. */
export class WalBacklog {
  readonly reader: WalRangeReader;
  readonly #member: BackupMember;
  readonly #saved: SavedSegments;
  readonly #unsaved = new SaveQueue();
  /** The instance as of the last round, and the segment that it was writing. */
  #lastRound: { readonly serving: ServingInstance; readonly currentSegment: number } | null = null;
  /** Measured only while more than one segment is waiting. Until then the space counts as unlimited. */
  #space: BacklogSpace = { availableBytes: Infinity, otherDiskBytes: 0 };
  /** Whether a slot or saved segments may exist, which must be removed when archiving is turned off. */
  #needsCleanup = true;

  constructor(member: BackupMember) {
    this.#member = member;
    this.#saved = new SavedSegments(join(member.node.config.node.dataDir, BACKLOG_DIRECTORY));
    this.reader = new WalRangeReader(member, this.#saved);
  }

  /** How much unarchived WAL is retained before the oldest is dropped. The default is half of the available space. */
  get limitBytes(): number {
    return this.#member.settings.maxBacklogBytes ?? this.#space.availableBytes / 2;
  }

  /** Runs one round: retains the unarchived WAL, or releases everything if archiving is off. */
  async reconcile(serving: ServingInstance): Promise<void> {
    const { archive, command } = this.#member.state();
    const isArchiving = archive !== null || command !== null;
    // The primary creates the slot before it begins an archive, so keep it if one is about to begin.
    const needsSlot = isArchiving || this.#member.readyRepository() !== null;
    if (!needsSlot && this.#needsCleanup) await this.#releaseAll();
    this.#needsCleanup = needsSlot;

    // Until the new primary has resumed the archive, its position may be on another history.
    if (archive && archive.epoch !== serving.epoch) return;
    if (isArchiving) await this.#retain(serving);
  }

  /** Saves all waiting segments before a clone replaces `pg_wal`. Other nodes may lack them after their own clone. */
  async saveBeforeClone(): Promise<void> {
    if (this.#lastRound === null) return;
    // An unfinished rewind may have replaced files in pg_wal.
    if (await pathExists(rewindMarker(this.#member.node.config.postgresql.dataDir))) return;

    const { serving } = this.#lastRound;
    for (const segment of this.#unsaved.all()) {
      if (!await this.#maySave(MIN_FREE_BYTES.toGrow)) return;
      const bytes = await this.reader.readPgWal(serving, wholeSegmentOf(serving, segment));
      if (bytes) await this.#save(serving, segment, bytes);
    }
  }

  /** Reads a finished segment for another node. Returns null if this node does not have it. */
  async serve(name: string): Promise<Bytes | null> {
    const saved = await this.#saved.readByName(name);
    if (saved) return saved;
    if (this.#lastRound === null) return null;

    const { serving, currentSegment } = this.#lastRound;
    const segment = segmentOfSavedName(serving, name);
    if (segment === null || segment >= currentSegment) return null;
    return await this.reader.readLocal(serving, wholeSegmentOf(serving, segment));
  }

  /** Releases archived segments, advances the slot, and saves the segments that have waited too long. */
  async #retain(serving: ServingInstance): Promise<void> {
    const member = this.#member;
    const { archive, command } = member.state();
    const endLsn = await member.walEnd(serving);
    const currentSegment = segmentOf(endLsn, serving.segmentBytes);
    this.#lastRound = { serving, currentSegment };

    const oldestLsn = Math.min(archive?.position.lsn ?? endLsn, command?.lsn ?? endLsn);
    if (endLsn - oldestLsn > serving.segmentBytes) this.#space = await this.#measureSpace(serving);

    const wanted = new Set(wantedSegments(member, serving, endLsn, this.limitBytes));
    // After a rewind, PostgreSQL may not have replayed as far as before, so the segments ahead of it stay too.
    const saved = await this.#saved.prune(serving, (segment) => wanted.has(segment) || segment >= currentSegment);
    this.#unsaved.replace([...wanted].filter((segment) => !saved.has(segment)), member.node.clock.nowMs());

    const heldSegment = await this.#oldestToHold(wanted, currentSegment);
    try {
      await advanceArchiveSlot(member, heldSegment * serving.segmentBytes);
    } finally {
      // Save even if the slot could not be updated, since it may then no longer protect the segments.
      await this.#saveDue(serving);
    }
  }

  async #measureSpace({ segmentBytes }: ServingInstance): Promise<BacklogSpace> {
    const isSameDisk = await this.#saved.sharesDiskWith(this.#member.walPath());
    const savedBytes = await this.#saved.count() * segmentBytes;
    const measuredBytes = await measureWalSpace(this.#member.local.instance.data);
    // The measurement fails if pg_control is invalid, which is no reason to drop WAL.
    const walSpaceBytes = measuredBytes ?? Infinity;
    if (isSameDisk) return { availableBytes: walSpaceBytes + savedBytes, otherDiskBytes: 0 };
    return { availableBytes: walSpaceBytes, otherDiskBytes: savedBytes };
  }

  /**
   * Returns the oldest segment that the slot should hold in `pg_wal`. On a nearly full disk it holds nothing back.
   *
   * @param wanted Must be in ascending order.
   */
  async #oldestToHold(wanted: ReadonlySet<number>, currentSegment: number): Promise<number> {
    const [oldestWanted = null] = wanted;
    // Copies on another disk are not relied on: it may be much smaller, and they are deleted when it fills.
    const oldest = this.#space.otherDiskBytes > 0 ? oldestWanted : this.#unsaved.oldestAvailable();
    if (oldest === null) return currentSegment;

    const hasSpace = await freeBytesAt(this.#member.walPath()) >= MIN_FREE_BYTES.toRetain;
    return hasSpace ? oldest : currentSegment;
  }

  /** Copies the segments that have waited too long. Those for which there is no space stay queued for a later round. */
  async #saveDue(serving: ServingInstance): Promise<void> {
    const { clock } = this.#member.node;
    // On a separate disk, the backlog leaves at least as much space free as it occupies.
    const reserveBytes = Math.max(MIN_FREE_BYTES.toGrow, this.#space.otherDiskBytes);
    for (const segment of this.#unsaved.due(clock.nowMs()).slice(0, MAX_SAVES_PER_ROUND)) {
      if (!await this.#maySave(reserveBytes)) return;
      const bytes = await this.reader.read(serving, wholeSegmentOf(serving, segment));
      if (bytes) await this.#save(serving, segment, bytes);
      else this.#unsaved.markMissing(segment, clock.nowMs());
    }
  }

  async #maySave(reserveBytes: number): Promise<boolean> {
    if (this.#member.node.signal.aborted) return false;
    return await this.#saved.freeBytes() >= reserveBytes;
  }

  async #save(serving: ServingInstance, segment: number, bytes: Bytes): Promise<void> {
    await this.#saved.save(serving, segment, bytes);
    this.#unsaved.markSaved(segment);
  }

  async #releaseAll(): Promise<void> {
    const { dataDir } = this.#member.node.config.postgresql;
    if (await pathExists(join(dataDir, "pg_replslot", ARCHIVE_SLOT))) await dropArchiveSlot(this.#member);
    await this.#saved.removeAll();
  }
}
