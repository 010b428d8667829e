/**
 * Counts the users' commits in a range of WAL, so that the operator learns what a rewind or a clone discards.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import { WalReader, type WalRecord } from "./reader.ts";

/** The count is only informational, so this limit keeps it from delaying the node's return to the cluster. */
const MAX_COUNTED_BYTES = 16 * 1024 ** 3;
/** RM_XACT_ID and XLOG_XACT_OPMASK. */
const TRANSACTION = { manager: 1, operationMask: 0x70 };
/** `COMMIT` and `COMMIT PREPARED`. */
const COMMITS: readonly number[] = [0x00, 0x30];
/** RM_LOGICALMSG_ID. */
const LOGICAL_MESSAGE_MANAGER = 21;

/** The size and commit count of a WAL range. */
export interface WalCount {
  /** The length of all records. */
  bytes: number;
  commits: number;
}

/**
 * Counts from `fromLsn`, which must be the start of a record, to the end of WAL. Returns null if the count is unknown,
 * because no record is readable there or the WAL exceeds the limit.
 */
export async function countCommits(dataDir: string, segmentBytes: number, fromLsn: Lsn): Promise<WalCount | null> {
  const count = { bytes: 0, commits: 0 };
  // The agent's open transactions. Its marker message always precedes the commit record.
  const agentXids = new Set<number>();
  const reader = new WalReader(dataDir, segmentBytes, fromLsn, (record) => {
    count.bytes += record.bytes;
    if (isAgentMessage(record)) agentXids.add(record.xid);
    if (!isCommit(record)) return;

    const isAgentCommit = agentXids.delete(record.xid);
    if (!isAgentCommit) count.commits++;
  });
  const reachedEnd = await reader.read(MAX_COUNTED_BYTES);
  return reachedEnd && count.bytes > 0 ? count : null;
}

/** Whether this is the empty logical message with which the agent marks its own transactions, such as probes. */
function isAgentMessage({ manager, head }: WalRecord): boolean {
  return manager === LOGICAL_MESSAGE_MANAGER && String.fromCharCode(...head).endsWith("pgraft\0");
}

function isCommit({ manager, operation }: WalRecord): boolean {
  return manager === TRANSACTION.manager && COMMITS.includes(operation & TRANSACTION.operationMask);
}
