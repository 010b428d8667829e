/**
 * Cleans up `pg_wal` after pg_rewind, which undoes the diverged changes in the data files but keeps their WAL.
 *
 * @module
 */
import { join } from "node:path";
import { destroy, destroyPath, type Lsn, syncPath } from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { listWalFiles, segmentOf, timelineOfName, walSegmentName } from "../wal/file_names.ts";

/** Where the local WAL diverges from the source's. */
export interface Fork {
  readonly lsn: Lsn;
  readonly timeline: number;
}

/**
 * Zeroes the old timeline's WAL after the fork. pg_rewind keeps it, with the records that it has just undone. If the
 * source has removed the new timeline's file of that segment, recovery would fall back on the old one and replay them
 * (T42).
 */
export async function eraseDivergedWal(
  dataDir: string,
  fork: Fork,
  segmentBytes: number,
): Promise<void> {
  const segment = segmentOf(fork.lsn, segmentBytes);
  const forkFile = walSegmentName(fork.timeline, segment, segmentBytes);
  // A segment name starts with eight hex digits for the timeline, and the names of a timeline sort by position.
  const ofTimeline = new RegExp(`^${forkFile.slice(0, 8)}[0-9A-F]{16}$`);
  for (const name of await listWalFiles(dataDir, ofTimeline)) {
    if (name < forkFile) continue;
    const path = join(dataDir, "pg_wal", name);
    await destroy(`Erasing the diverged WAL records in "${path}"`, { kind: "given_up" }, async () => {
      // Shrinking the file and extending it again fills the remainder with zeros.
      const keptBytes = name === forkFile ? fork.lsn % segmentBytes : 0;
      await Deno.truncate(path, keptBytes);
      await Deno.truncate(path, segmentBytes);
    });
    await syncPath(path);
  }
}

/**
 * Removes the segments of timelines above the source's. pg_rewind keeps those that it has read, and one from a lost
 * site's timeline could be mistaken for the newest WAL (R48).
 */
export async function removeHigherTimelines(data: DataDir): Promise<void> {
  // pg_rewind records the source's timeline in pg_control. If there is none, nothing is removed.
  const sourceTimeline = (await data.control())?.minRecoveryTimeline;
  const isSourceKnown = sourceTimeline !== undefined && sourceTimeline !== 0;
  for (const name of await listWalFiles(data.path, /^[0-9A-F]{24}/)) {
    if (isSourceKnown && timelineOfName(name) > sourceTimeline) {
      await destroyPath(data.file(`pg_wal/${name}`), { kind: "given_up" });
    }
  }
  await syncPath(data.file("pg_wal"));
}
