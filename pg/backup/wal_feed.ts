import {
  formatLsn,
  listNames,
  type Lsn,
  numbersBetween,
  present,
} from "../../base/mod.ts";
import {
  createWalScanner,
  formatWalHistory,
  type NotableWalRecord,
  type RestorePlan,
  timelineOfSegment,
  type WalHistory,
} from "../archive/mod.ts";
import {
  historyFileName,
  segmentOf,
  segmentOfName,
  walSegmentName,
} from "../instance/mod.ts";
import { percentOf } from "./manifest.ts";
import type { ProvideWalFile } from "./temporary_server.ts";
import { requireRestoreRoom, type RestoreSite } from "./unpack.ts";

const SEGMENTS_AHEAD = 3;

/** Gives archived WAL to a recovery. */
export interface WalFeed extends AsyncDisposable {
  readonly provide: ProvideWalFile;
  /** Throws if WAL was held back because its replay would do harm. */
  requireNothingWithheld(): void;
  /** Whether a recovery that ended here has replayed every record. */
  isEnd(lsn: Lsn): boolean;
}

function createDownloads(
  { wal, stretch: { endLsn } }: RestorePlan,
): AsyncDisposable & { read(segment: number): Promise<Uint8Array> } {
  const started = new Map<number, Promise<Uint8Array>>();
  return {
    async read(segment): Promise<Uint8Array> {
      const wanted = [
        ...numbersBetween(
          segment,
          Math.min(
            segment + SEGMENTS_AHEAD,
            Math.ceil(endLsn / wal.segmentBytes),
          ),
        ),
      ];
      for (const [number, download] of started) {
        if (wanted.includes(number)) continue;
        await download.catch(() => {});
        started.delete(number);
      }
      for (const number of wanted.filter((one) => !started.has(one))) {
        const download = wal.readSegment(number, endLsn);
        // It fails the recovery only if that comes so far.
        download.catch(() => {});
        started.set(number, download);
      }
      return await present(started.get(segment), "a download");
    },
    [Symbol.asyncDispose]: async () =>
      void await Promise.allSettled(started.values()),
  };
}

/** The replay of `CREATE TABLESPACE` uses the original directory, where a running member may have its files. */
async function mayReplay(
  { kind, text: location }: NotableWalRecord,
  { purpose }: RestoreSite,
  own: Set<string>,
): Promise<boolean> {
  if (kind !== "create_tablespace" || location === "" || own.has(location)) {
    return true;
  }
  if (purpose === "temporary" || (await listNames(location)).length > 0) {
    return false;
  }
  // If this fails, PostgreSQL names the directory, and only if recovery comes so far.
  await Deno.mkdir(location, { recursive: true, mode: 0o700 }).catch(() => {});
  own.add(location);
  return true;
}

function historyFileOf(history: WalHistory, name: string): Uint8Array | null {
  const at = history.findIndex(({ timeline }) =>
    historyFileName(timeline) === name
  );
  return at > 0
    ? new TextEncoder().encode(formatWalHistory(history.slice(0, at + 1)))
    : null;
}

/** Creates the feed of a plan. */
export function createWalFeed(plan: RestorePlan, site: RestoreSite): WalFeed {
  const {
    backup: { startLsn },
    stretch: { endLsn },
    wal: { history, segmentBytes },
  } = plan;
  const downloads = createDownloads(plan);
  const scanner = createWalScanner();
  const ownLocations = new Set<string>();
  const first = segmentOf(startLsn, segmentBytes);
  let unscanned = first;
  let withheld: NotableWalRecord | null = null;

  async function provideSegment(segment: number): Promise<Uint8Array | null> {
    for (; unscanned <= segment && withheld === null; unscanned++) {
      for (
        const record of scanner.scan(
          await downloads.read(unscanned),
          unscanned * segmentBytes,
          endLsn,
        )
      ) {
        if (
          record.lsn >= startLsn && !await mayReplay(record, site, ownLocations)
        ) withheld ??= record;
      }
    }
    const usableBytes = (withheld?.lsn ?? endLsn) - segment * segmentBytes;
    if (usableBytes <= 0) return null;
    await requireRestoreRoom(site, 0);
    site.onProgress(
      `Replaying WAL, ${
        percentOf(segment * segmentBytes - startLsn, endLsn - startLsn)
      }`,
    );
    return (await downloads.read(segment)).fill(0, usableBytes);
  }

  return {
    async provide(name): Promise<Uint8Array | null> {
      if (name.endsWith(".history")) return historyFileOf(history, name);
      const segment = segmentOfName(name, segmentBytes);
      const isArchived = segment >= first && segment * segmentBytes < endLsn &&
        name ===
          walSegmentName(
            timelineOfSegment(history, segment, segmentBytes),
            segment,
            segmentBytes,
          );
      return isArchived ? await provideSegment(segment) : null;
    },
    requireNothingWithheld(): void {
      if (withheld === null) return;
      throw new Error(
        `The WAL at ${
          formatLsn(withheld.lsn)
        } makes a tablespace in ${withheld.text}, where another database may have its files. ` +
          "Choose a time before that or after the next backup, or restore a node on which that directory is empty",
      );
    },
    isEnd: (lsn) =>
      unscanned * segmentBytes >= endLsn && lsn > scanner.lastRecordLsn(),
    [Symbol.asyncDispose]: downloads[Symbol.asyncDispose],
  };
}
