/**
 * When a site is lost and the cluster is recovered in another, their WAL histories fork (R48 in
 * docs/internals/rules.md). A member of the lost site saves the fork when it is notified. It can then count the commits
 * that only it has, and be rewound instead of cloned.
 *
 *     shared WAL ---- fork ---- WAL of the recovered cluster
 *                       `------ WAL of the lost site, which a rewind discards
 *
 * @module
 */
import { join } from "node:path";
import { type Lsn, pathExists, present, readTextFileIfExists, type Result, writePrivateFile } from "../../base/mod.ts";
import { loadDurableState } from "../../pg/agent/mod.ts";
import type { DataIncarnation, Epoch, Timeline } from "../../pg/cluster/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { type DurableState, UNGRANTED } from "../../pg/policy/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { AGENT_DIRECTORY } from "../platform/os/node_directory.ts";
import { readWalEnd } from "./recovery_report.ts";

/** The point at which the cluster's WAL diverges from the lost site's. */
export interface SiteFork {
  /** The last epoch that both histories share. */
  readonly epoch: Epoch;
  readonly timeline: Timeline;
  readonly lsn: Lsn;
  /** The data directory that was the primary in that epoch. */
  readonly writer: DataIncarnation;
}

/** A member of the lost site keeps the fork in this file. */
export const FORK_FILE = "fork.json";

export function saveFork({ node }: NodeConfig, fork: SiteFork): Promise<void> {
  return writePrivateFile(join(node.dataDir, FORK_FILE), JSON.stringify(fork));
}

/** Returns null if the node has not been notified of a fork. */
export async function readFork({ node }: NodeConfig): Promise<SiteFork | null> {
  const text = await readTextFileIfExists(join(node.dataDir, FORK_FILE));
  return text === null ? null : JSON.parse(text);
}

/** Throws unless the node has been notified of the fork. This may run as root, so it does not open the file. */
export async function requireFork({ node }: NodeConfig): Promise<void> {
  if (await pathExists(join(node.dataDir, FORK_FILE))) return;
  throw new Error(
    "Cannot rewind yet: the recovered site has not told this node where their WAL diverged. " +
      "Keep the node running until pgraft ctl status reports its diverged commits, or omit --rewind",
  );
}

/**
 * Copies the WAL of a stopped server to `walCopy`, and returns the state with which its next agent rewinds it.
 * Returns a reason instead if the data directory cannot be rewound, and must be preserved.
 */
export async function prepareRewind(
  config: NodeConfig,
  { wal }: Instance,
  walCopy: string,
): Promise<Result<Partial<DurableState>>> {
  const fork = present(await readFork(config), "the fork");
  const { incarnation, epoch, rewound } = await loadDurableState(join(config.node.dataDir, AGENT_DIRECTORY));
  if (await countCommitsAfterFork(config, wal, fork) === null) {
    return { ok: false, reason: "its WAL does not include the point of divergence" };
  }

  const end = await readWalEnd(config);
  const endsBeforeFork = end === null || end.lsn < fork.lsn;
  const wasPrimary = fork.writer === incarnation;
  // The former primary wrote the WAL up to the fork. If it now has less, its tables may have changes that its WAL no
  // longer describes, and that pg_rewind would therefore miss (R38).
  if (endsBeforeFork && wasPrimary) return { ok: false, reason: "its disk may have lost WAL" };

  await wal.copyTo(walCopy);

  const hasReachedForkEpoch = epoch >= fork.epoch;
  // `rewound` is the target epoch of a rewind after which the server has not become consistent yet, or 0.
  const hasUnfinishedRewind = rewound !== 0;
  const isOnForkTimeline = hasReachedForkEpoch && !hasUnfinishedRewind && await wal.newestTimeline() === fork.timeline;
  // The cluster knows where the fork's epoch ends, so the epoch is all that the agent needs.
  if (isOnForkTimeline) return { ok: true, value: { incarnation, epoch: fork.epoch } };

  // The lost site may have begun epochs and timelines whose numbers collide with the cluster's. Mark the WAL as
  // belonging to no known epoch, and record the LSN at or before which it diverges.
  return { ok: true, value: { incarnation, epoch: UNGRANTED, forkLsn: fork.lsn } };
}

/** Counts the local commits after the fork; null if the local WAL does not descend from it, or has been removed. */
export async function countCommitsAfterFork(
  config: NodeConfig,
  wal: Instance["wal"],
  fork: SiteFork,
): Promise<number | null> {
  const end = await readWalEnd(config);
  if (!end) return null;

  // Walk back through the timelines that the lost site began after the fork. An unknown timeline is taken as 0,
  // which has no history file and so ends the walk.
  let timeline = await wal.timelineAt(end.lsn) ?? 0;
  while (timeline !== fork.timeline) {
    const start = await wal.history(timeline);
    if (!start) return null;

    const divergedBeforeFork = start.switchLsn < fork.lsn;
    // A parent always has a lower number. Following a corrupt history could loop forever.
    const isHistoryCorrupt = start.parent >= timeline;
    if (divergedBeforeFork || isHistoryCorrupt) return null;
    timeline = start.parent;
  }

  if (end.lsn <= fork.lsn) return 0;
  const discarded = await wal.countDiscardedWal(fork.lsn);
  return discarded?.commits ?? null;
}
