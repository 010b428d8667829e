import type { Lsn } from "../../../base/mod.ts";
import { WalReader, type WalRecord, type WalSource } from "./reader.ts";

const READ_BYTES = 16 * 1024 * 1024;
const DATABASE_MANAGER = 4;
/** The record of a copy ends with the OIDs of the new database, its tablespace, and those of the source. */
const COPY = { operation: 0, newFromEnd: 16, sourceFromEnd: 8 };
const DROP_DATABASE_AT = 26;
/** A record's first block reference. The header of a page image lies before its database. */
const BLOCK = { idAt: 24, maxId: 32, flagsAt: 25, hasImage: 0x10, databaseAt: 32 };
const IMAGE = { flagsAt: 32, bytes: 5, hasHole: 1, holeLengthBytes: 2 };

function oidAt(head: Uint8Array, at: number): number {
  return new DataView(head.buffer).getUint32(at, true);
}

/** The database whose files a record changes or removes; null if there is none. */
function changedDatabase({ manager, operation, head }: WalRecord, major: number): number | null {
  const { drop, isCompressed } = major < 15 ? { drop: 0x10, isCompressed: 0x02 } : { drop: 0x20, isCompressed: 0x1c };
  if (manager === DATABASE_MANAGER) return operation === drop ? oidAt(head, DROP_DATABASE_AT) : null;
  if ((head[BLOCK.idAt] ?? Infinity) > BLOCK.maxId) return null;
  if (!((head[BLOCK.flagsAt] ?? 0) & BLOCK.hasImage)) return oidAt(head, BLOCK.databaseAt);
  const flags = head[IMAGE.flagsAt] ?? 0;
  const holeLengthBytes = flags & IMAGE.hasHole && flags & isCompressed ? IMAGE.holeLengthBytes : 0;
  return oidAt(head, BLOCK.databaseAt + IMAGE.bytes + holeLengthBytes);
}

/** The WAL that was written while a server's files were copied. */
interface WalOfCopy {
  readonly source: WalSource;
  readonly segmentBytes: number;
  readonly startLsn: Lsn;
  readonly major: number;
}

/**
 * Says why a backup or clone would have a damaged database; null if it would not.
 *
 * `SET TABLESPACE` and `STRATEGY FILE_COPY` log only that a directory was copied. Replay copies it again, from the
 * files of the backup. If these were changed or removed later but before the backup read them, the new directory gets
 * the wrong ones, and no later record mends that. A move always removes them.
 */
export async function findDamagedDatabase(wal: WalOfCopy, signal: AbortSignal | undefined): Promise<string | null> {
  const templates = new Set<number | null>();
  let damage: string | null = null;
  const reader = new WalReader(wal.source, wal.segmentBytes, wal.startLsn, (record) => {
    const { manager, operation, head } = record;
    if (manager === DATABASE_MANAGER && operation === COPY.operation) {
      const source = oidAt(head, head.length - COPY.sourceFromEnd);
      templates.add(source);
      if (source !== oidAt(head, head.length - COPY.newFromEnd)) return;
      damage ??= `The database with the OID ${source} has moved to another tablespace meanwhile`;
    } else if (templates.size > 0) {
      const changed = changedDatabase(record, wal.major);
      if (!templates.has(changed)) return;
      damage ??= `The database with the OID ${changed} was used as a template, and then changed or dropped`;
    }
  });
  while (damage === null && !await reader.read(READ_BYTES)) signal?.throwIfAborted();
  return damage;
}
