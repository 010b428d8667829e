import { join } from "node:path";
import { parseLsn, readTextFileIfExists } from "../../base/mod.ts";
import { readControl } from "./control_file.ts";
import type { InstanceContext } from "./instance_context.ts";
import { timelineAt } from "./timelines.ts";
import type { FoundWalEnd, WalEndQuestion } from "./types.ts";
import { hasRecordAfter, WalReader } from "./wal_reader.ts";

/** One call reads this much at most, so that a long backlog does not delay the agent's reports. */
const MAX_READ_BYTES = 8 << 20;

/**
 * Finds the end of WAL in the files (R37). Returns "reading" if it must be called again to get there, and null if the
 * directory has no valid pg_control.
 */
export async function findWalEnd(
  context: InstanceContext,
  { run, replayLsn }: WalEndQuestion,
): Promise<FoundWalEnd | "reading" | null> {
  const { dataDir, walSearch } = context;
  // PostgreSQL copies the label into pg_control before it renames it, so the label is read first.
  const label = replayLsn === null
    ? await readTextFileIfExists(join(dataDir, "backup_label"))
    : null;
  const control = await readControl(dataDir);
  if (typeof control === "string") return null;
  const { segmentBytes } = control;
  const { last } = walSearch;
  let reader = last?.run === run && last.reader.endLsn >= (replayLsn ?? 0)
    ? last.reader
    : null;
  const labelLsn = parseLsn(
    /^START WAL LOCATION: (\S+)/.exec(label ?? "")?.[1] ?? "",
  );
  const startLsn = replayLsn ?? labelLsn ?? control.redoLsn;
  if (
    reader === null &&
    (replayLsn === null ||
      await hasRecordAfter(dataDir, segmentBytes, replayLsn))
  ) {
    reader = new WalReader(dataDir, segmentBytes, startLsn);
    walSearch.last = { run, reader };
  }
  if (reader && !await reader.read(MAX_READ_BYTES)) return "reading";
  const lsn = reader?.endLsn ?? startLsn;
  return {
    lsn,
    timeline: await timelineAt(context, lsn) ?? control.timeline,
    isShort: lsn <= control.checkpointLsn || lsn < control.minRecoveryLsn,
  };
}
