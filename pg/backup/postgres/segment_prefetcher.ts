/**
 * Downloads archived WAL segments ahead of a recovery, so that replay seldom waits for the repository.
 *
 * @module
 */
import { endOf, type Lsn, numbersBetween, present, Scope } from "../../../base/mod.ts";
import type { ArchivedWal, SegmentRead } from "../archive/mod.ts";

const SEGMENTS_AHEAD = 3;

/** Holds a sliding window of segments in memory. Disposal waits for the downloads in progress. */
export class SegmentPrefetcher implements AsyncDisposable {
  readonly #scope = new Scope();
  readonly #downloads = new Map<number, Promise<SegmentRead>>();

  constructor(private readonly wal: ArchivedWal, private readonly endLsn: Lsn) {}

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#scope.close();
  }

  /** Returns a segment, and prefetches the next ones. */
  async read(segment: number): Promise<SegmentRead> {
    const { wal, endLsn } = this;
    const downloads = this.#downloads;
    const endSegment = Math.ceil(endLsn / wal.segmentBytes);
    const wanted = [...numbersBetween(segment, Math.min(segment + SEGMENTS_AHEAD, endSegment))];
    for (const [number, download] of downloads) {
      if (wanted.includes(number)) continue;
      await endOf(download);
      downloads.delete(number);
    }
    for (const number of wanted.filter((candidate) => !downloads.has(candidate))) {
      const download = wal.readUpToDamage(number, endLsn);
      // A failed prefetch is reported only if recovery asks for that segment.
      this.#scope.spawn(() => endOf(download));
      downloads.set(number, download);
    }
    return await present(downloads.get(segment), "a download");
  }
}
