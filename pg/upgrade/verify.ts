/**
 * Verifies that pg_upgrade has changed no user relation. Standbys hard-link their own files of those relations, so a
 * change would make them differ from the primary unnoticed (R44 in docs/internals/rules.md).
 *
 * The check reads the WAL that the old server wrote during pg_upgrade. A record has this layout (see xlogrecord.h):
 *
 * ```text
 * record:          record header | block reference... | other headers | block data... | main data
 * block reference: block header | [image header] | [file locator] | block number
 * ```
 *
 * @module
 */
import { join } from "node:path";
import { dataViewOf, formatLsn, type Lsn, pathExists } from "../../base/mod.ts";
import {
  BLOCK_FLAGS,
  BLOCK_HEADER,
  BLOCK_NUMBER_BYTES,
  CONTROL_FILE,
  dataMajor,
  FILE_LOCATOR,
  imageHeaderBytes,
  listBackup,
  readControl,
  RECORD_HEADER_BYTES,
  relationOf,
  WalReader,
  type WalRecord,
} from "../instance/mod.ts";
import { findLinked, type UpgradeDirectoryPair } from "./relation_links.ts";

/** Enough of a record for its header and all of its block headers. */
const HEAD_BYTES = 1024;
/** XLOG_FPI_FOR_HINT: a page image for hint bits, which changes no row. */
const HINT = { manager: 0, operation: 0xa0 };
/** XLOG_SMGR_TRUNCATE, which names its relation in its main data instead of a block header. */
const TRUNCATE = { manager: 2, operation: 0x20, locatorFromEnd: 16 };

/** The relations that a record modifies, each as `DATABASE_OID/FILENODE`. */
function relationsOf({ head, bytes, manager, operation }: WalRecord, major: number): string[] {
  const view = dataViewOf(head);
  if (manager === HINT.manager && operation === HINT.operation) return [];
  if (manager === TRUNCATE.manager && operation === TRUNCATE.operation) {
    return [relationKeyAt(view, head.length - TRUNCATE.locatorFromEnd)];
  }

  const relations: string[] = [];
  let offset = RECORD_HEADER_BYTES;
  // The blocks' data follows the last header. Its size is tracked so that it is not parsed as another header.
  let dataBytes = 0;
  while (offset + dataBytes < bytes) {
    const isBlockReference = view.getUint8(offset) <= BLOCK_HEADER.maxId;
    if (!isBlockReference) break;

    const flags = view.getUint8(offset + BLOCK_HEADER.flagsAt);
    dataBytes += view.getUint16(offset + BLOCK_HEADER.dataLengthAt, true);
    offset += BLOCK_HEADER.bytes;

    if (flags & BLOCK_FLAGS.hasImage) {
      dataBytes += view.getUint16(offset, true);
      offset += imageHeaderBytes(head, offset, major);
    }
    // The file locator is omitted if it equals that of the previous block.
    if (!(flags & BLOCK_FLAGS.sameRelation)) {
      relations.push(relationKeyAt(view, offset));
      offset += FILE_LOCATOR.bytes;
    }
    offset += BLOCK_NUMBER_BYTES;
  }
  return relations;
}

/** Reads a RelFileLocator as `DATABASE_OID/FILENODE`. */
function relationKeyAt(view: DataView, offset: number): string {
  const database = view.getUint32(offset + FILE_LOCATOR.databaseAt, true);
  const filenode = view.getUint32(offset + FILE_LOCATOR.filenodeAt, true);
  return `${database}/${filenode}`;
}

/** The `DATABASE_OID/FILENODE` at the end of a path. Unlike a path in a tablespace, it is equal in both versions. */
function relationKeyOf(path: string): string {
  return path.split("/").slice(-2).join("/");
}

/** The relations that a stopped server's WAL modifies after a checkpoint, each as `DATABASE_OID/FILENODE`. */
export async function readChangedRelations(dataDir: string, fromLsn: Lsn): Promise<Set<string>> {
  // A successful pg_upgrade --link renames pg_control.
  const name = await pathExists(join(dataDir, CONTROL_FILE)) ? "pg_control" : "pg_control.old";
  const control = await readControl(dataDir, name);
  if (!control.ok) throw new Error(`Could not read the old pg_control: ${control.reason}`);

  // The version only selects how the flags of page images are read. If it is unknown, the oldest format is assumed.
  const major = await dataMajor(dataDir) ?? 0;
  const changed = new Set<string>();
  const reader = new WalReader(dataDir, control.value.segmentBytes, fromLsn, (record) => {
    for (const relation of relationsOf(record, major)) changed.add(relation);
  }, HEAD_BYTES);
  await reader.read(Infinity);

  // The result is complete only if the reader got past the shutdown checkpoint.
  if (reader.endLsn > control.value.checkpointLsn) return changed;
  throw new Error(`Could not read the old version's WAL after ${formatLsn(reader.endLsn)}. Check the disk`);
}

/** The path, in the old directory, of a linked relation that was changed after a checkpoint; null if none was. */
export async function findChangedRelation(
  { oldDir, newDir, fromLsn }: UpgradeDirectoryPair & { readonly fromLsn: Lsn },
): Promise<string | null> {
  const changed = await readChangedRelations(oldDir, fromLsn);
  if (changed.size === 0) return null;
  // Changes to the old catalogs are harmless, because those files are not linked.
  const [linked] = await findLinked(oldDir, newDir, await findRelationFiles(newDir, changed));
  if (linked === undefined) return null;

  // The path only labels the error, so the new one will do if the old one is not found.
  const [oldPath] = await findRelationFiles(oldDir, new Set([relationKeyOf(linked)]));
  return oldPath ?? linked;
}

/** The first file of each of these relations in a data directory. */
async function findRelationFiles(dataDir: string, keys: ReadonlySet<string>): Promise<string[]> {
  const { files } = await listBackup(dataDir);
  return files.map(({ path }) => path).filter((path) => relationOf(path) === path && keys.has(relationKeyOf(path)));
}
