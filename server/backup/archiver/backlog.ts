import { join } from "node:path";
import {
  destroyPath,
  formatLsn,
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
  measureRoom,
  requireLsn,
  rewindMarker,
  segmentOf,
  segmentOfName,
  walSegmentName,
} from "../../../pg/instance/mod.ts";
import { BACKLOG_DIRECTORY } from "../../platform/state/data_directory.ts";
import { archivingMembers, type BackupMember, type ServingInstance } from "../member.ts";

/** A segment is normally archived sooner, and is never copied. */
const SAVE_AFTER_MS = 4000;
const RETRY_MISSING_MS = 30_000;
const MAX_SAVES_PER_ROUND = 16;
/** The backlog must never fill the disk: it does not grow below the first, and shrinks below the second. */
const FREE_BYTES = { toGrow: 512 * 1024 ** 2, toStay: 256 * 1024 ** 2 };
const SAVED_NAME = /^\d+-([0-9A-F]{24})$/;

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

function savedNameOf(copy: ServingInstance, range: WalRange): string {
  return `${copy.systemId}-${walFileOf(copy, range)}`;
}

async function readRange(
  path: string,
  { segmentBytes }: ServingInstance,
  { startLsn, endLsn }: WalRange,
): Promise<Bytes | null> {
  using file = await nullIfMissing(Deno.open(path));
  if (file === null) return null;
  const bytes = new Uint8Array(endLsn - startLsn);
  await file.seek(startLsn % segmentBytes, Deno.SeekMode.Start);
  // PostgreSQL renames a file before it uses it again.
  const isWhole = await readFully(file, bytes) === bytes.length && await pathExists(path);
  return isWhole && hasOwnWalPages(bytes, startLsn) ? bytes : null;
}

/** The finished segments to keep. PostgreSQL itself keeps those that its own `archive_command` waits for. */
function wantedSegments(member: BackupMember, copy: ServingInstance, endLsn: Lsn, limitBytes: number): number[] {
  const { archive, command } = member.state();
  const numberOf = (lsn = Infinity): number => segmentOf(lsn, copy.segmentBytes);
  const commandEnd = copy.role === "primary" ? numberOf(headOfHistory(copy.history).beginLsn) : Infinity;
  const [own, users] = [numberOf(archive?.position.lsn), numberOf(command?.lsn)];
  const first = Math.max(
    Math.min(own, users),
    numberOf(backlogStartLsn(endLsn, limitBytes, copy.segmentBytes)),
  );
  return [...numbersBetween(first, numberOf(endLsn))].filter((segment) => segment >= own || segment < commandEnd);
}

/** Makes the slot keep the WAL from a position on. With 0 it only makes sure that the slot exists; null drops it. */
export async function moveSlot(member: BackupMember, lsn: Lsn | null): Promise<void> {
  const run = <T>(text: string, ...more: string[]): Promise<T[]> => member.query(text, ARCHIVE_SLOT, ...more);
  const [slot] = await run<{ lsn: string | null }>(
    "select case when wal_status <> 'lost' then restart_lsn::pg_catalog.text end as lsn from pg_catalog.pg_replication_slots where slot_name = $1",
  );
  if (slot && (lsn === null || slot.lsn === null)) await run("select pg_catalog.pg_drop_replication_slot($1)");
  if (lsn === null) return;
  if (!slot?.lsn) {
    await run("select pg_catalog.pg_create_physical_replication_slot($1, true)");
  } else if (requireLsn(slot.lsn) < lsn) {
    await run("select pg_catalog.pg_replication_slot_advance($1, $2::pg_catalog.pg_lsn)", formatLsn(lsn));
  }
}

/**
 * The WAL that an archiver still needs. A slot keeps it in `pg_wal` at first. What has to wait is saved outside the
 * data directory, where it outlasts a rewind and a clone.
 */
export class WalBacklog {
  readonly #member: BackupMember;
  readonly #directory: string;
  /** The copy of the last round, and its unfinished segment. */
  #last: { readonly copy: ServingInstance; readonly head: number } | null = null;
  /** When to save each segment that waits, and whether that has failed before. */
  #waiting = new Map<number, { readonly dueMs: number; readonly isMissing: boolean }>();
  /** False once it is known that nothing is kept. */
  #mayKeep = true;
  #availableBytes = Infinity;
  /** The size of the saved segments, if they are on another disk than `pg_wal`; else 0. */
  #otherDiskBytes = 0;

  constructor(member: BackupMember) {
    this.#member = member;
    this.#directory = join(member.node.config.node.dataDir, BACKLOG_DIRECTORY);
  }

  /** How much unarchived WAL is kept before the oldest is given up. */
  get limitBytes(): number {
    return this.#member.settings.maxBacklogBytes ?? this.#availableBytes / 2;
  }

  /** The available space is the free space plus the WAL on that disk (R41), which may include the saved segments. */
  async #measureSpace({ segmentBytes }: ServingInstance): Promise<void> {
    const member = this.#member;
    const [saved, wal] = [await nullIfMissing(Deno.stat(this.#directory)), await Deno.stat(member.walPath())];
    const savedBytes = (await listNames(this.#directory)).length * segmentBytes;
    this.#otherDiskBytes = saved?.dev === wal.dev ? 0 : savedBytes;
    this.#availableBytes = (await measureRoom(member.local.instance.data) ?? Infinity) + savedBytes -
      this.#otherDiskBytes;
  }

  /** Saves and releases segments, as the cluster's state says. */
  async keep(copy: ServingInstance): Promise<void> {
    const member = this.#member;
    const { archive, command } = member.state();
    if (!archive && !command) {
      // The primary makes the slot before it begins an archive.
      if (member.readyRepository()) this.#mayKeep = true;
      else if (this.#mayKeep) await this.#keepNothing();
      return;
    }
    this.#mayKeep = true;
    // Until the new primary has resumed the archive, its position may be on another history.
    if (archive && archive.epoch !== copy.epoch) return;
    const endLsn = await member.walEnd(copy);
    const head = segmentOf(endLsn, copy.segmentBytes);
    this.#last = { copy, head };
    const oldestLsn = Math.min(archive?.position.lsn ?? endLsn, command?.lsn ?? endLsn);
    if (endLsn - oldestLsn > copy.segmentBytes) await this.#measureSpace(copy);
    const wanted = wantedSegments(member, copy, endLsn, this.limitBytes);
    const saved = await this.#release(copy, head, new Set(wanted));
    const fresh = { dueMs: member.node.clock.nowMs() + SAVE_AFTER_MS, isMissing: false };
    this.#waiting = new Map(
      wanted.filter((one) => !saved.has(one)).map((one) => [one, this.#waiting.get(one) ?? fresh]),
    );
    const [unsaved = head] = [...this.#waiting].find(([, { isMissing }]) => !isMissing) ?? [];
    // Another disk may be much smaller, and segments are deleted from it when it fills.
    const held = this.#otherDiskBytes > 0 ? wanted[0] ?? head : unsaved;
    const hasRoom = held === head || await freeBytesAt(member.walPath()) >= FREE_BYTES.toStay;
    try {
      await moveSlot(member, (hasRoom ? held : head) * copy.segmentBytes);
    } finally {
      await this.#saveDue(copy);
    }
  }

  /** Saves the segments that are not due yet. The other members may have been cloned a moment ago, and lack them. */
  async saveBeforeClone(): Promise<void> {
    const { node } = this.#member;
    if (this.#last === null || await pathExists(rewindMarker(node.config.postgresql.dataDir))) return;
    const { copy } = this.#last;
    for (const segment of [...this.#waiting.keys()]) {
      if (node.signal.aborted || await freeBytesAt(this.#directory) < FREE_BYTES.toGrow) return;
      const range = wholeSegmentOf(copy, segment);
      const bytes = await readRange(this.#member.walPath(walFileOf(copy, range)), copy, range);
      if (bytes) await this.#save(copy, segment, bytes);
    }
  }

  /** Reads WAL that a copy has reached, here or from another member; null if nobody gives it. */
  async read(copy: ServingInstance, range: WalRange): Promise<Bytes | null> {
    const { ha, node } = this.#member;
    const here = await this.#readHere(copy, range);
    if (here || range.endLsn % copy.segmentBytes !== 0) return here;
    for (const id of archivingMembers(ha.state())) {
      if (id === node.id || ha.reports.isLost(id)) continue;
      const bytes = new Uint8Array(copy.segmentBytes);
      let length = 0;
      try {
        for await (const chunk of node.download(id, savedNameOf(copy, range), node.signal)) {
          bytes.set(chunk, length);
          length += chunk.length;
        }
      } catch {
        // That member does not have it.
      }
      const segmentLsn = range.endLsn - copy.segmentBytes;
      if (length === bytes.length && hasOwnWalPages(bytes, segmentLsn)) {
        return bytes.subarray(range.startLsn - segmentLsn);
      }
    }
    return null;
  }

  /** Reads a finished segment for another member. */
  async serve(name: string): Promise<Bytes | null> {
    const [, file] = SAVED_NAME.exec(name) ?? [];
    if (file === undefined) return null;
    const saved = await nullIfMissing(Deno.readFile(join(this.#directory, name)));
    if (saved || this.#last === null) return saved;
    const { copy, head } = this.#last;
    const segment = segmentOfName(file, copy.segmentBytes);
    const range = wholeSegmentOf(copy, segment);
    return segment < head && savedNameOf(copy, range) === name ? await this.#readHere(copy, range) : null;
  }

  /** Reads WAL from this node's disk. The caller knows that the data directory has not been rewound. */
  async readLocal(copy: ServingInstance, range: WalRange): Promise<Bytes | null> {
    return await readRange(this.#member.walPath(walFileOf(copy, range)), copy, range) ??
      await this.#readSaved(copy, range);
  }

  async #readHere(copy: ServingInstance, range: WalRange): Promise<Bytes | null> {
    const bytes = await this.readLocal(copy, range);
    // A copy that does not serve may be in the middle of a rewind.
    return this.#member.roleIn(copy.epoch) ? bytes : await this.#readSaved(copy, range);
  }

  #readSaved(copy: ServingInstance, range: WalRange): Promise<Bytes | null> {
    return readRange(join(this.#directory, savedNameOf(copy, range)), copy, range);
  }

  /** Removes the saved segments that are not wanted, and returns the others. */
  async #release(copy: ServingInstance, head: number, wanted: ReadonlySet<number>): Promise<Set<number>> {
    const kept = new Set<number>();
    for (const name of await listNames(this.#directory)) {
      const segment = segmentOfName(SAVED_NAME.exec(name)?.[1] ?? "", copy.segmentBytes);
      // A rewound copy may not have replayed as far as it had before.
      const isWanted = (wanted.has(segment) || segment >= head) &&
        name === savedNameOf(copy, wholeSegmentOf(copy, segment));
      if (isWanted && (kept.size > 0 || await freeBytesAt(this.#directory) >= FREE_BYTES.toStay)) kept.add(segment);
      else await destroyPath(join(this.#directory, name), { kind: isWanted ? "no_room" : "unwanted" });
    }
    return kept;
  }

  async #saveDue(copy: ServingInstance): Promise<void> {
    const { clock, signal } = this.#member.node;
    const due = [...this.#waiting].filter(([, { dueMs }]) => dueMs <= clock.nowMs());
    for (const [segment] of due.slice(0, MAX_SAVES_PER_ROUND)) {
      if (signal.aborted || await freeBytesAt(this.#directory) < Math.max(FREE_BYTES.toGrow, this.#otherDiskBytes)) {
        return;
      }
      const range = wholeSegmentOf(copy, segment);
      const bytes = await this.read(copy, range);
      if (bytes === null) {
        this.#waiting.set(segment, { dueMs: clock.nowMs() + RETRY_MISSING_MS, isMissing: true });
        continue;
      }
      await this.#save(copy, segment, bytes);
    }
  }

  async #save(copy: ServingInstance, segment: number, bytes: Bytes): Promise<void> {
    await Deno.mkdir(this.#directory, { recursive: true, mode: 0o700 });
    await writePrivateFile(join(this.#directory, savedNameOf(copy, wholeSegmentOf(copy, segment))), bytes);
    this.#waiting.delete(segment);
  }

  async #keepNothing(): Promise<void> {
    const { dataDir } = this.#member.node.config.postgresql;
    if (await pathExists(join(dataDir, "pg_replslot", ARCHIVE_SLOT))) await moveSlot(this.#member, null);
    await destroyPath(this.#directory, { kind: "unwanted" });
    this.#mayKeep = false;
  }
}
