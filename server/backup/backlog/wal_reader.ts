/**
 * Reads unarchived WAL from wherever it still exists: `pg_wal`, this node's saved segments, or another node.
 *
 * @module
 */
import { type Bytes, hasOwnWalPages, type WalRange } from "../../../pg/backup/archive/mod.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { archivingMembers, type BackupMember, type ServingInstance } from "../member.ts";
import { savedNameOf, type SavedSegments } from "./saved_segments.ts";
import { readSegmentRange, walFileOf } from "./segment_files.ts";

/**
 * Reads WAL ranges, each of which must lie within one segment. Every method returns null if none of the places that it
 * tries has the range.
 */
export class WalRangeReader {
  constructor(private readonly member: BackupMember, private readonly saved: SavedSegments) {}

  /** Reads from this node, or else from the others. */
  async read(serving: ServingInstance, range: WalRange): Promise<Bytes | null> {
    const { ha, node } = this.member;
    const local = await this.readLocal(serving, range);
    if (local) return local;

    // Other nodes serve only complete segments.
    if (range.endLsn % serving.segmentBytes !== 0) return null;
    const segmentStartLsn = range.endLsn - serving.segmentBytes;
    for (const id of archivingMembers(ha.state())) {
      if (id === node.id || ha.reports.isLost(id)) continue;
      const segment = await this.#download(id, serving, range);
      if (segment) return segment.subarray(range.startLsn - segmentStartLsn);
    }
    return null;
  }

  /** Reads from this node's disk. */
  async readLocal(serving: ServingInstance, range: WalRange): Promise<Bytes | null> {
    const bytes = await this.readLocalUnchecked(serving, range);
    // This must be checked after the read.
    const isStillServing = this.member.roleIn(serving.epoch) !== null;
    if (isStillServing) return bytes;
    // PostgreSQL has stopped serving, so a rewind may have been replacing the files in pg_wal during the read.
    return await this.saved.read(serving, range);
  }

  /** Like `readLocal`, for a caller that knows that the data directory has not been rewound. */
  async readLocalUnchecked(serving: ServingInstance, range: WalRange): Promise<Bytes | null> {
    const bytes = await this.readPgWal(serving, range);
    if (bytes) return bytes;
    return await this.saved.read(serving, range);
  }

  /** Reads from `pg_wal` only. The caller must rule out a rewind. */
  readPgWal(serving: ServingInstance, range: WalRange): Promise<Bytes | null> {
    return readSegmentRange(this.member.walPath(walFileOf(serving, range)), serving, range);
  }

  /** Downloads the segment that contains a range. Returns null unless it is complete and valid. */
  async #download(id: number, serving: ServingInstance, range: WalRange): Promise<Bytes | null> {
    const { node } = this.member;
    const bytes = new Uint8Array(serving.segmentBytes);
    let length = 0;
    try {
      for await (const chunk of node.download(id, savedNameOf(serving, range), node.signal)) {
        bytes.set(chunk, length);
        length += chunk.length;
      }
    } catch (error) {
      // Whether that node lacks the segment, is unreachable or sends too much, the next node must still be tried.
      logAtDebug("Could not download a WAL segment")(error);
    }
    if (length !== bytes.length) return null;
    // A recycled file has the right size too, but its pages carry the addresses of another segment.
    return hasOwnWalPages(bytes, range.endLsn - serving.segmentBytes) ? bytes : null;
  }
}
