/**
 * Proves that a stopped standby has the same rows as its stopped primary. An adoption and a major upgrade both rely on
 * this to keep a standby's files instead of cloning it.
 *
 * @module
 */
import { formatLsn, pathExists } from "../../base/mod.ts";
import type { ShutdownCheckpoint } from "./host/control_file.ts";
import type { DataDir } from "./host/data_dir.ts";
import { postgresPidsIn } from "./host/processes.ts";
import type { Wal } from "./wal/wal.ts";

/** An upper bound on the size of a checkpoint record, with the header of a page that it may cross. */
const MAX_CHECKPOINT_BYTES = 192;

/**
 * Checks that the data is a stopped standby that has replayed exactly up to a primary's shutdown checkpoint, which
 * proves that both have the same rows. Returns the first mismatch, or null.
 */
export async function findCheckpointMismatch(data: DataDir, wal: Wal, end: ShutdownCheckpoint): Promise<string | null> {
  const [pid] = postgresPidsIn(data.path);
  if (pid !== undefined) return `the directory is in use by process ${pid}`;
  const state = await data.inspect();
  if (state.kind === "empty") return "the directory is empty";
  if (state.kind === "unusable") return state.reason;
  if (state.systemId !== end.systemId) return "the database system identifier differs from the primary's";
  const isCleanStandby = state.controlState === "shut down in recovery" &&
    await pathExists(data.file("standby.signal"));
  if (!isCleanStandby) {
    return "the server is not a standby, or was not shut down cleanly";
  }

  // The next promotion takes the following timeline ID. If this standby already had a history file with that ID,
  // PostgreSQL would mistake two different timelines for one (T27 in docs/internals/rules.md).
  const newest = await wal.newestTimeline();
  if (state.timeline !== end.timeline || newest !== end.timeline) {
    return `the standby is on timeline ${state.timeline} (latest known timeline ${newest}), and the primary is ` +
      `on timeline ${end.timeline}`;
  }
  if (state.checkpointLsn !== end.checkpointLsn) {
    const actual = formatLsn(state.checkpointLsn);
    return `the standby's last checkpoint is at ${actual}, but the primary's is at ${formatLsn(end.checkpointLsn)}`;
  }
  // `checkpointLsn` is the start of the record, whereas replaying it may move the minimum recovery point to its end.
  if (state.minRecoveryLsn > end.checkpointLsn + MAX_CHECKPOINT_BYTES) {
    return "the standby has replayed WAL after the primary's shutdown checkpoint";
  }
  return null;
}
