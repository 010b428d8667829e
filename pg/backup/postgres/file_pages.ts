/**
 * Verifies the page checksums of one file, in a worker.
 *
 * @module
 */
import { join } from "node:path";
import { readFully } from "../../../base/mod.ts";
import { DATA_PAGE_BYTES, firstCheckedBlock, hasValidChecksum } from "../../instance/mod.ts";
import { ArchiveDamage } from "../archive/mod.ts";

const READ_BYTES = 1024 * 1024;

/**
 * Verifies a relation file of a stopped database. Returns the number of pages, or throws at a damaged one. The file
 * must be one that {@linkcode firstCheckedBlock} accepts.
 */
export async function verifyFilePages(dataDir: string, path: string, signal: AbortSignal): Promise<number> {
  const firstBlock = firstCheckedBlock(path) ?? 0;
  using file = await Deno.open(join(dataDir, path));
  const buffer = new Uint8Array(READ_BYTES);
  let pages = 0;
  for (let length = READ_BYTES; length === READ_BYTES;) {
    signal.throwIfAborted();
    length = await readFully(file, buffer);
    for (let position = 0; position + DATA_PAGE_BYTES <= length; position += DATA_PAGE_BYTES, pages++) {
      if (hasValidChecksum(buffer.subarray(position, position + DATA_PAGE_BYTES), firstBlock + pages)) continue;
      throw new ArchiveDamage(
        `Block ${firstBlock + pages} of ${path} has an invalid checksum. ` +
          "Check the disk of the node that took the backup, reinitialize that node, and take a full backup",
      );
    }
  }
  return pages;
}
