import { type Lsn, present } from "../../../base/mod.ts";
import {
  type ArchiveState,
  type BackupPolicy,
  timelineOfSegment,
  type WalArchive,
  type WalHistory,
} from "../../../pg/backup/archive/mod.ts";
import { traceLine, type World } from "../raft/mod.ts";

/** Small, so that a run fills many. */
export const SIM_SEGMENT_BYTES = 4096;

/** The WAL that one primary has. Its epoch is also the number of its timeline. */
export interface WalBranch {
  readonly epoch: number;
  readonly history: WalHistory;
  flushedLsn: Lsn;
}

/** A run of pgraft on a member, within one epoch. */
export interface ArchiveProcess {
  readonly branch: WalBranch;
  /** The state as far as it has applied the log. */
  view: WalArchive;
  /** One that is cut off still reaches the target, and its proposals may arrive. */
  status: "connected" | "cut_off" | "dead";
  clockOffsetMs: number;
}

/** All of one run. */
export interface ArchiveSim {
  readonly world: World;
  readonly policy: BackupPolicy;
  readonly maxBacklogBytes: number;
  /** The content of the target. */
  readonly objects: Map<string, Uint8Array<ArrayBuffer>>;
  /** The first content of each key, also after its removal. */
  readonly written: Map<string, Uint8Array>;
  /** The keys that this cluster has created or deleted. */
  readonly changedKeys: string[];
  /** Until then, whatever an audit misses is a false alarm. */
  hasLostObjects: boolean;
  /** Whether another cluster may claim the archive. */
  hasRival: boolean;
  /** It was stopped, or has left for an archive of its own. */
  hasEnded: boolean;
  /** From here on, its WAL differs from that of the cluster that it is a copy of. */
  readonly ownFromLsn: Lsn;
  /** Whether WAL that is archived is gone from the members. */
  isWalRecycled: boolean;
  /** Oldest first. */
  readonly branches: WalBranch[];
  /** The true segment files, by timeline and number. */
  readonly files: Map<string, Uint8Array>;
  /** When a primary first read each time from its clock. */
  readonly trueTimes: Map<number, number>;
  readonly counts: Map<string, number>;
  /** What the processes have thrown, apart from injected faults. */
  readonly errors: unknown[];
  /** The acknowledged commits that no failover has discarded. */
  commits: { readonly epoch: number; readonly lsn: Lsn; readonly atMs: number }[];
  processes: ArchiveProcess[];
  state: ArchiveState;
  /** The highest position before which retention may have deleted WAL. */
  expiredLsn: Lsn;
  index: number;
  openEpoch: number;
  /** The share of calls that fail, and of those that are slow. */
  faultRate: number;
  outageUntilMs: number;
  /** Until then no member gives WAL. */
  missingUntilMs: number;
  maxWriteBytes: number;
}

export function committedArchive({ state }: ArchiveSim): WalArchive {
  return present(state.archive, "the archive");
}

/** The branch of the newest epoch. */
export function newestBranch({ branches }: ArchiveSim): WalBranch {
  return present(branches.at(-1), "a branch");
}

/** The time of day on a member. */
export function wallClockOf({ world }: ArchiveSim, { clockOffsetMs }: ArchiveProcess): number {
  return Math.floor(Date.UTC(2027, 0) + world.nowMs + clockOffsetMs);
}

/** Counts and traces an event. */
export function noteArchiveEvent({ world, counts }: ArchiveSim, name: string, details: unknown = ""): void {
  counts.set(name, (counts.get(name) ?? 0) + 1);
  traceLine(world, () => `${name} ${JSON.stringify(details)}`);
}

/** The true WAL within one segment. Each byte depends on its position and on who wrote it. */
export function trueWal(
  { files, ownFromLsn }: ArchiveSim,
  history: WalHistory,
  startLsn: Lsn,
  endLsn: Lsn,
): Uint8Array {
  const segment = Math.floor(startLsn / SIM_SEGMENT_BYTES);
  const firstLsn = segment * SIM_SEGMENT_BYTES;
  const name = `${timelineOfSegment(history, segment, SIM_SEGMENT_BYTES)} ${segment}`;
  let file = files.get(name);
  if (!file) {
    files.set(name, file = new Uint8Array(SIM_SEGMENT_BYTES));
    let at = file.length - 1;
    for (const { timeline, beginLsn } of history.toReversed()) {
      for (; at >= 0 && firstLsn + at >= beginLsn; at--) {
        file[at] = 1 + (firstLsn + at + 37 * timeline + (firstLsn + at < ownFromLsn ? 0 : 101)) % 251;
      }
    }
  }
  return file.subarray(startLsn - firstLsn, endLsn - firstLsn);
}

export function stopCluster(sim: ArchiveSim): void {
  sim.hasEnded = true;
  for (const process of sim.processes) process.status = "dead";
}
