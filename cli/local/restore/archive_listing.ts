/**
 * Formats the output of `pgraft archive list`.
 *
 * @module
 */
import { formatRoundedBytes } from "../../../base/mod.ts";
import type { ListedArchive } from "../../../server/backup/restore/archive_list.ts";
import { formatCell, formatUtc, tableLines } from "../../ctl/table.ts";
import { escapeLine, type Paint } from "../../framework/text.ts";

/** Describes each archive: what it can restore, its problems, and its base backups. */
export function formatArchives(archives: readonly ListedArchive[], paint: Paint): string {
  return archives.map((archive) => `${archiveLines(archive, paint).join("\n")}\n`).join("\n");
}

function archiveLines(
  { id, cluster, origin, is_readable, restorable, backups, problems }: ListedArchive,
  paint: Paint,
): string[] {
  const rows = backups.map((backup) => [
    backup.id,
    backup.parent ? "incr" : "full",
    formatUtc(backup.ended_at_ms),
    formatRoundedBytes(backup.stored_bytes),
    backup.first_wal_file,
    formatCell(backup.name),
    backup.is_kept ? "kept" : "",
  ]);

  const title = cluster === null ? `Archive ${id}` : `Archive ${id} of cluster ${cluster}`;
  const lines = [paint("bold", escapeLine(title)), escapeLine(`It was ${origin}`)];
  if (restorable.length > 0) lines.push("Recovery window:", ...restorable.map((range) => escapeLine(`  ${range}`)));
  else lines.push(is_readable ? "This archive has no restorable backup" : "Could not read this archive");
  lines.push(...problems.map(escapeLine));
  if (rows.length > 0) {
    lines.push(
      "",
      ...tableLines(["BACKUP", "TYPE", "ENDED", "STORED", "FIRST WAL FILE", "NAME", "FLAGS"], rows, paint),
    );
  }
  return lines;
}
