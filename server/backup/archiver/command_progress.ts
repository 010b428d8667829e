/**
 * Converts between the replicated progress of a user's `archive_command` and the files that it still has to archive.
 * Each primary records the progress, and its successor derives from it which files it has inherited.
 *
 * @module
 */
import { type Lsn, numbersBetween } from "../../../base/mod.ts";
import { type CommandProgress, headOfHistory } from "../../../pg/backup/archive/mod.ts";
import { historyFileName, segmentOf, segmentOfName, timelineOfName } from "../../../pg/instance/mod.ts";
import { walFileOf, wholeSegmentOf } from "../backlog/segment_files.ts";
import type { ServingInstance } from "../member.ts";
import { InheritedFile } from "./inherited_file.ts";

const SEGMENT_NAME = /^\w{24}$/;

/** Limits the progress to the next fork. WAL that a former primary archived beyond it is not on this history. */
function cutAtFork({ history, segmentBytes }: ServingInstance, progress: CommandProgress): CommandProgress {
  const fork = history.find(({ timeline }) => timeline > progress.timeline);
  const lsn = fork ? Math.min(progress.lsn, fork.beginLsn) : progress.lsn;
  return { ...progress, lsn: lsn - lsn % segmentBytes };
}

/** Lists the files between the recorded progress and the start of this primary's timeline. */
export function inheritedFiles(serving: ServingInstance, progress: CommandProgress): InheritedFile[] {
  const { history, segmentBytes } = serving;
  const { timeline, beginLsn } = headOfHistory(history);
  const fromLsn = cutAtFork(serving, progress).lsn;
  // A promotion may skip timeline numbers, and writes placeholder history files for them. These must be archived too,
  // because recovery tries the numbers in sequence and stops at a gap (R17 in docs/internals/rules.md).
  const histories = numbersBetween(progress.timeline + 1, timeline)
    .map((number) => new InheritedFile(historyFileName(number), null));
  const segments = numbersBetween(segmentOf(fromLsn, segmentBytes), segmentOf(beginLsn, segmentBytes))
    .map((segment) => new InheritedFile(walFileOf(serving, wholeSegmentOf(serving, segment)), segment));
  return [...histories, ...segments];
}

/** Computes the command's progress from the names of the files that it has not archived yet. */
export function commandProgressOf(
  serving: ServingInstance,
  names: readonly string[],
  flushedLsn: Lsn,
): CommandProgress {
  const { systemId, segmentBytes, history } = serving;
  // Start as if everything were archived, and move back to just before the oldest waiting file of each kind. Other
  // files, such as .partial and .backup, do not affect the progress.
  let { timeline } = headOfHistory(history);
  let segment = segmentOf(flushedLsn, segmentBytes);
  for (const name of names) {
    if (name.endsWith(".history")) timeline = Math.min(timeline, timelineOfName(name) - 1);
    else if (SEGMENT_NAME.test(name)) segment = Math.min(segment, segmentOfName(name, segmentBytes));
  }
  return cutAtFork(serving, { systemId, timeline, lsn: segment * segmentBytes });
}
