import { join } from "node:path";
import { formatLsn, pathExists, syncPath } from "../../base/mod.ts";
import { keepOriginalFiles } from "./adopt.ts";
import { InstanceError } from "./errors.ts";
import { inspectDataDir } from "./inspect.ts";
import type { InstanceContext } from "./instance_context.ts";
import { pidsIn } from "./processes.ts";
import { writeClosedFiles } from "./render.ts";
import { findNewestTimeline } from "./timelines.ts";
import type { ShutdownCheckpoint } from "./control_file.ts";

/** A checkpoint record, with the header of a page that it may cross. */
const MAX_CHECKPOINT_BYTES = 192;

async function whyNotAt(
  context: InstanceContext,
  end: ShutdownCheckpoint,
): Promise<string | null> {
  const { dataDir } = context;
  const [pid] = pidsIn(dataDir);
  if (pid !== undefined) return `process ${pid} works in it`;
  const data = await inspectDataDir(context);
  if (data.kind === "empty") return "it is empty";
  if (data.kind === "unusable") return data.reason;
  if (data.systemId !== end.systemId) return "it holds another database";
  if (
    data.controlState !== "shut down in recovery" ||
    !await pathExists(join(dataDir, "standby.signal"))
  ) return "it is not a standby that was shut down cleanly";
  // The first primary takes the next number, so a stray history file could pass for its timeline (T27).
  const newest = await findNewestTimeline(context);
  if (data.timeline !== end.timeline || newest !== end.timeline) {
    return `it is on timeline ${data.timeline} and knows ${newest}, and the primary is on ${end.timeline}`;
  }
  if (data.checkpointLsn !== end.checkpointLsn) {
    const [own, wanted] = [data, end].map((one) =>
      formatLsn(one.checkpointLsn)
    );
    return `its last checkpoint is at ${own}, and the primary's at ${wanted}`;
  }
  return data.minRecoveryLsn > end.checkpointLsn + MAX_CHECKPOINT_BYTES
    ? "it has replayed WAL after the primary's last checkpoint"
    : null;
}

/** Takes over a stopped standby whose WAL ends with its primary's shutdown checkpoint. Safe to repeat. */
export async function adoptStandbyDir(
  context: InstanceContext,
  end: ShutdownCheckpoint,
  { isDryRun }: { readonly isDryRun: boolean },
): Promise<void> {
  const { dataDir } = context;
  const why = await whyNotAt(context, end);
  if (why !== null) {
    throw new InstanceError(
      "foreign_data",
      `"${dataDir}" cannot be adopted as a standby: ${why}`,
    );
  }
  if (isDryRun) return;
  await keepOriginalFiles(dataDir);
  await writeClosedFiles(context, dataDir);
  await syncPath(dataDir);
}
