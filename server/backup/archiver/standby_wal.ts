/**
 * Reads archived segments for a standby whose upstream no longer has them, which spares it a new clone
 * (R41 in docs/internals/rules.md).
 *
 * @module
 */
import { type Lsn, numbersBetween } from "../../../base/mod.ts";
import {
  ArchiveDamage,
  type ArchivedWal,
  archivedWalOf,
  type WalArchive,
  type WalHistory,
} from "../../../pg/backup/archive/mod.ts";
import { segmentFileName } from "../../../pg/backup/postgres/mod.ts";
import { branchesOf, type ClusterState, continuesTimeline, grantOf } from "../../../pg/cluster/mod.ts";
import { segmentOf, type WalFile } from "../../../pg/instance/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import { archiveOfDatabase, type BackupMember } from "../member.ts";
import type { RepositoryMonitor } from "../repository/monitor.ts";

const LOG = logger("backup");
/** How many segments a standby fetches from the archive per call, in parallel. */
const MAX_SEGMENTS = 4;
/** How many segments one listing covers. */
const LISTED_SEGMENTS = 256;

/**
 * Derives the timeline history of an epoch from the grants. Following this history excludes the WAL that a deposed
 * primary archived beyond a fork.
 */
function historyOfEpoch(state: ClusterState, epoch: number): WalHistory {
  const grants = [...branchesOf(state, epoch).keys()]
    .toReversed()
    .map((ancestor) => grantOf(state, ancestor))
    .filter((grant) => grant !== null)
    // A clean restart begins an epoch, but no timeline.
    .filter((grant) => !continuesTimeline(state, grant));
  // Older grants may have been discarded, so the first known timeline covers all earlier WAL.
  return grants.map(({ timeline, startLsn }, index) => ({ timeline, beginLsn: index === 0 ? 0 : startLsn }));
}

function readSegmentFiles(
  wal: ArchivedWal,
  segments: readonly number[],
): Promise<WalFile[]> {
  return Promise.all(segments.map(async (segment) => ({
    name: segmentFileName(wal, segment),
    bytes: await wal.readSegment(segment, (segment + 1) * wal.segmentBytes),
  })));
}

/** Returns the first few segments between two positions, as far as they are archived completely and without a gap. */
function availableSegments({ stretches, segmentBytes }: ArchivedWal, fromLsn: Lsn, toLsn: Lsn): number[] {
  const first = segmentOf(fromLsn, segmentBytes);
  // A stretch is a contiguous range of archived WAL.
  const stretch = stretches.findLast(({ startLsn }) => startLsn <= first * segmentBytes);
  if (!stretch) return [];

  const wanted = [...numbersBetween(first, first + MAX_SEGMENTS)].filter((segment) => segment * segmentBytes < toLsn);
  return wanted.filter((segment) => (segment + 1) * segmentBytes <= stretch.endLsn);
}

/** Serves a standby's successive requests for archived WAL, a few segments at a time. */
export class StandbyWalSource {
  /** Listing is slow, so the last result is reused for as long as it has the requested WAL. */
  #listing: { readonly epoch: number; readonly wal: ArchivedWal } | null = null;

  constructor(private readonly member: BackupMember, private readonly monitor: RepositoryMonitor) {}

  /** Returns the next segments on an epoch's history, or none if the archive lacks them. */
  async read(epoch: number, fromLsn: Lsn, toLsn: Lsn): Promise<WalFile[]> {
    const archive = archiveOfDatabase(this.member.node.machine);
    if (archive === null) return [];
    if (this.#listing?.epoch !== epoch || availableSegments(this.#listing.wal, fromLsn, toLsn).length === 0) {
      this.#listing = { epoch, wal: await this.#list(archive, epoch, fromLsn) };
    }

    const { wal } = this.#listing;
    try {
      return await readSegmentFiles(wal, availableSegments(wal, fromLsn, toLsn));
    } catch (error) {
      // Damaged WAL counts as absent. Other errors, such as an outage, are worth waiting out.
      if (!(error instanceof ArchiveDamage)) throw error;
      LOG.warning("archived_wal_corrupt", "Archived WAL is corrupt", { reason: error.message });
      return [];
    }
  }

  async #list(archive: WalArchive, epoch: number, fromLsn: Lsn): Promise<ArchivedWal> {
    const { segmentBytes } = archive;
    const history = historyOfEpoch(this.member.ha.state(), epoch);
    const store = (await this.monitor.requireAnyLocation(archive)).archive(archive.id);
    const startLsn = segmentOf(fromLsn, segmentBytes) * segmentBytes;
    const endLsn = startLsn + LISTED_SEGMENTS * segmentBytes;
    const { ranges, histories } = await store.run("list_wal", { history, startLsn, endLsn });
    return archivedWalOf(store, { ranges, histories: new Map(histories) }, history, segmentBytes);
  }
}
