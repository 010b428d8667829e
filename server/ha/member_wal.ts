/**
 * The WAL files that one node downloads from another during a failover.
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

/** Matches only segments and timeline history files, so that a peer cannot request any other path. */
const DOWNLOAD = /^wal-([0-9A-F]{8}(?:[0-9A-F]{16}|\.history))$/;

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
