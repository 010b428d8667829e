import type { Lsn } from "../../base/mod.ts";
import { readControl } from "./control_file.ts";
import type { InstanceContext } from "./instance_context.ts";
import type { WalCount } from "./types.ts";
import { WalReader } from "./wal_reader.ts";

/** A report must not hold up a rejoin, so more WAL than this is not counted. */
const MAX_COUNTED_BYTES = 2 ** 34;

const TRANSACTION = { manager: 1, operationMask: 0x70 };

/** `COMMIT` and `COMMIT PREPARED`. */
const COMMITS: readonly number[] = [0x00, 0x30];

const LOGICAL_MESSAGE_MANAGER = 21;

/** Counts the WAL from the start of a record on; null if that is not possible (R29). */
export async function countDiscardedWal(
  { dataDir }: InstanceContext,
  fromLsn: Lsn,
): Promise<WalCount | null> {
  const control = await readControl(dataDir);
  if (typeof control === "string") return null;
  const count: WalCount = { bytes: 0, commits: 0 };
  const probes = new Set<number>();
  const reader = new WalReader(
    dataDir,
    control.segmentBytes,
    fromLsn,
    ({ bytes, xid, manager, operation, head }) => {
      count.bytes += bytes;
      const isProbe = manager === LOGICAL_MESSAGE_MANAGER &&
        String.fromCharCode(...head).endsWith("pgraft\0");
      if (isProbe) probes.add(xid);
      const isCommit = manager === TRANSACTION.manager &&
        COMMITS.includes(operation & TRANSACTION.operationMask);
      if (isCommit && !probes.delete(xid)) count.commits++;
    },
  );
  const isWhole = await reader.read(MAX_COUNTED_BYTES);
  return isWhole && count.bytes > 0 ? count : null;
}
