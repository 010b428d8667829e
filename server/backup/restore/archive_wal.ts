/**
 * Fetches single WAL files from a repository, for the `restore_command` of a PostgreSQL that runs without pgraft.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import { readArchiveContent } from "../../../pg/backup/archive/mod.ts";
import { readStockWalFile } from "../../../pg/backup/postgres/mod.ts";
import { accessSource, type ArchiveChoice, type ArchiveSource, chooseArchives } from "./archive_source.ts";

/** Returns a segment or a history file. Null only if it is correct for recovery to end without it. */
export async function readWalFile(
  source: ArchiveSource,
  choice: ArchiveChoice,
  name: string,
): Promise<Uint8Array | null> {
  using access = await accessSource(source);
  const archives = await chooseArchives(access, source, choice);
  const ids = archives.map(({ id }) => id).join(", ");
  if (archives.length > 1) throw new Error(`${access.name} has several archives. Choose one with --archive: ${ids}`);

  const { store } = present(archives[0], "an archive");
  // Only WAL is needed, so no backup is selected for listing.
  const content = await readArchiveContent(store, () => null);
  if (!content) throw new Error(`Archive ${ids} has no completed backup. Check pgraft archive list`);
  return await readStockWalFile(content, name);
}
