/**
 * What one node downloads from another: a base backup for a clone, and WAL files during a failover.
 *
 * Only the highest WAL position is certain to include every acknowledged commit, so a standby that is behind fetches the
 * missing WAL before it is promoted (R16). `serveWalFile` is the sending end, and `readMemberWal` the receiving end.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { type Lsn, nullIfMissing, present } from "../../base/mod.ts";
import type { CatchUpWal } from "../../pg/agent/mod.ts";
import { type CatchUp, grantOf, positionOf } from "../../pg/cluster/mod.ts";
import { historyFileName, type Instance, segmentOf, type WalFile, walSegmentName } from "../../pg/instance/mod.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { CLUSTER } from "./state.ts";

/** The limit on concurrent backups. Each costs the source a session, a slot and a full read of its data. */
const MAX_BACKUPS = 4;

/** The bytes of a base backup that is sent to a peer. */
type BackupStream = ReadableStream<Uint8Array<ArrayBuffer>>;

/** Matches only segments and timeline history files, so that a peer cannot request any other path. */
const DOWNLOAD = /^wal-([0-9A-F]{8}(?:[0-9A-F]{16}|\.history))$/;

/** Returns a function that opens a base backup of the instance, or returns null at the concurrency limit. */
export function createBackupSource(instance: Instance): () => BackupStream | null {
  let running = 0;
  return () => {
    if (running >= MAX_BACKUPS) return null;

    const backup = withEndCallback(instance.backup(), () => {
      running -= 1;
    });
    running += 1;
    return backup;
  };
}

/** Calls `onEnd` once when the stream ends, fails or is cancelled. */
function withEndCallback(source: BackupStream, onEnd: () => void): BackupStream {
  const reader = source.getReader();
  let hasEnded = false;
  const end = (): void => {
    if (!hasEnded) onEnd();
    hasEnded = true;
  };
  return new ReadableStream({
    pull: async (controller) => {
      try {
        const { done, value } = await reader.read();
        if (!done) return controller.enqueue(value);
        end();
        controller.close();
      } catch (error) {
        end();
        throw error;
      }
    },
    cancel: async (reason) => {
      end();
      await reader.cancel(reason);
    },
  }, { highWaterMark: 0 });
}

/** Opens a segment or a history file for a member. Returns null for another download, or a file that is not there. */
export async function serveWalFile(
  { data }: Instance,
  download: string,
): Promise<ReadableStream<Uint8Array<ArrayBuffer>> | null> {
  const [, name] = DOWNLOAD.exec(download) ?? [];
  if (!name) return null;

  const file = await nullIfMissing(Deno.open(data.file(`pg_wal/${name}`)));
  return file?.readable ?? null;
}

/**
 * Downloads the segment that contains `fromLsn`, and its timeline history file. To read on, call it again with the
 * returned `endLsn`.
 *
 * @throws If a download fails, or the segment is incomplete.
 */
export async function readMemberWal(
  node: LocalNode,
  { data }: Instance,
  { source, epoch, lsn }: CatchUp,
  fromLsn: Lsn,
): Promise<CatchUpWal> {
  const state = node.state(CLUSTER);
  const { segmentBytes } = present(await data.control(), "a valid pg_control");
  const segment = segmentOf(fromLsn, segmentBytes);
  const endLsn = Math.min(lsn, (segment + 1) * segmentBytes);

  // A promotion within the segment leaves one file per timeline, and only the newest has the WAL up to `endLsn`. Each
  // epoch has its own timeline, recorded in its grant.
  const endEpoch = positionOf(state, epoch, endLsn).epoch;
  const { timeline } = present(grantOf(state, endEpoch), "the grant of an epoch");

  const read = async (name: string): Promise<WalFile> => ({
    name,
    bytes: Buffer.concat(await Array.fromAsync(node.download(source.id, `wal-${name}`, node.signal))),
  });
  const [file, history] = await Promise.all([
    read(walSegmentName(timeline, segment, segmentBytes)),
    read(historyFileName(timeline)),
  ]);
  if (file.bytes.length === segmentBytes) return { segments: [file], endLsn, timeline, history };
  throw new Error(`WAL segment ${file.name} from ${node.nameOf(source.id)} is incomplete: check that node's disk`);
}
