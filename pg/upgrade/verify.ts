/**
 * Checks what R44 assumes: that pg_upgrade changes no file which the standbys link from their own copies.
 *
 * @module
 */
import { join } from "node:path";
import { dataViewOf, formatLsn, type Lsn, pathExists } from "../../base/mod.ts";
import { dataMajor, listBackup, readControl, WalReader, type WalRecord } from "../instance/mod.ts";
import { findLinked, relationOf } from "./stream.ts";

const RECORD_HEADER_BYTES = 24;
/** A record's header, and those of all its blocks, fit into this. */
const HEAD_BYTES = 1024;
const MAX_BLOCK_ID = 32;
const BLOCK_FLAGS = { hasImage: 0x10, sameRelation: 0x80 };
const IMAGE_HAS_HOLE = 0x01;
/** The records with only an image for hint bits, and with a truncation, which names its file in its data. */
const HINT = { manager: 0, operation: 0xa0 };
const TRUNCATE = { manager: 2, operation: 0x20, bytesFromEnd: 16 };

/** The relations that a record changes, each as the OID of its database, a slash and the number of its file. */
function relationsOf({ head, manager, operation }: WalRecord, major: number): string[] {
  const view = dataViewOf(head);
  // After the OID of the tablespace.
  const relationAt = (at: number): string => `${view.getUint32(at + 4, true)}/${view.getUint32(at + 8, true)}`;
  if (manager === HINT.manager && operation === HINT.operation) return [];
  if (manager === TRUNCATE.manager && operation === TRUNCATE.operation) {
    return [relationAt(head.length - TRUNCATE.bytesFromEnd)];
  }
  const compressed = major < 15 ? 0x02 : 0x1c;
  const found: string[] = [];
  // The data of the blocks follows the last header, and could pass for another.
  let dataBytes = 0;
  for (let at = RECORD_HEADER_BYTES; at + dataBytes < view.getUint32(0, true) && view.getUint8(at) <= MAX_BLOCK_ID;) {
    const flags = view.getUint8(at + 1);
    dataBytes += view.getUint16(at + 2, true);
    at += 4;
    if (flags & BLOCK_FLAGS.hasImage) {
      const info = view.getUint8(at + 4);
      dataBytes += view.getUint16(at, true);
      at += info & IMAGE_HAS_HOLE && info & compressed ? 7 : 5;
    }
    if (!(flags & BLOCK_FLAGS.sameRelation)) found.push(relationAt(at));
    at += flags & BLOCK_FLAGS.sameRelation ? 4 : 16;
  }
  return found;
}

/** The relations that the WAL of a stopped server changes from a checkpoint on, as {@linkcode relationsOf} names them. */
export async function readChangedRelations(dataDir: string, fromLsn: Lsn): Promise<Set<string>> {
  // pg_upgrade has renamed it.
  const name = await pathExists(join(dataDir, "global/pg_control")) ? "pg_control" : "pg_control.old";
  const control = await readControl(dataDir, name);
  if (!control.ok) throw new Error(`The old pg_control cannot be used, ${control.reason}`);
  const major = await dataMajor(dataDir) ?? 0;
  const changed = new Set<string>();
  const reader = new WalReader(dataDir, control.value.segmentBytes, fromLsn, (record) => {
    for (const one of relationsOf(record, major)) changed.add(one);
  }, HEAD_BYTES);
  await reader.read(Infinity);
  if (reader.endLsn > control.value.checkpointLsn) return changed;
  throw new Error(`The old version's WAL can't be read after ${formatLsn(reader.endLsn)}: check the disk`);
}

/** The path, in the old directory, of a linked relation that was changed after a checkpoint; null if none was. */
export async function findChangedRelation(oldDir: string, newDir: string, fromLsn: Lsn): Promise<string | null> {
  const changed = await readChangedRelations(oldDir, fromLsn);
  if (changed.size === 0) return null;
  const keyOf = (path: string): string => path.split("/").slice(-2).join("/");
  const changedIn = async (directory: string): Promise<string[]> =>
    (await listBackup(directory)).files.map(({ path }) => path).filter((path) =>
      relationOf(path) === path && changed.has(keyOf(path))
    );
  const [linked] = await findLinked(oldDir, newDir, await changedIn(newDir));
  return linked === undefined
    ? null
    : (await changedIn(oldDir)).find((path) => keyOf(path) === keyOf(linked)) ?? linked;
}
