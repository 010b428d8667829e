/**
 * The hard links between the old and the new data directory of an upgrade (R44). The primary finds out which relations
 * pg_upgrade has linked, and each standby links the same relations from its own files.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import { forEachInParallel, listNames } from "../../base/mod.ts";
import { dataMajor, RELATION } from "../instance/mod.ts";

export const MAX_OPEN_FILES = 16;
/** A tablespace has a directory for each major version. */
const VERSION_DIRECTORY = /^(pg_tblspc\/\d+)\/PG_[^/]+/;

/** The path of a table's or an index's first file, given any of its files that hold data; null for other files. */
export function relationOf(path: string): string | null {
  if (!/^(?:base|pg_tblspc)\//.test(path)) return null;
  const [, filenode, fork] = RELATION.exec(basename(path)) ?? [];
  if (filenode === undefined || fork === "init") return null;
  return join(dirname(path), filenode);
}

/** Maps a subdirectory of the new data directory to the old one. Only a tablespace's version directory differs. */
async function formerDirectory(oldDir: string, directory: string): Promise<string> {
  const [, tablespace] = VERSION_DIRECTORY.exec(directory) ?? [];
  if (tablespace === undefined) return join(oldDir, directory);
  const prefix = `PG_${await dataMajor(oldDir)}_`;
  const oldVersion = (await listNames(join(oldDir, tablespace))).find((name) => name.startsWith(prefix)) ?? prefix;
  return join(oldDir, directory.replace(VERSION_DIRECTORY, `$1/${oldVersion}`));
}

/** Returns the relations among `paths` that pg_upgrade has hard-linked from the old directory. */
export async function findLinked(oldDir: string, newDir: string, paths: readonly string[]): Promise<Set<string>> {
  const linked = new Set<string>();
  const relations = paths.filter((path) => relationOf(path) === path);
  for (const [directory, candidates] of Map.groupBy(relations, dirname)) {
    const former = await formerDirectory(oldDir, directory);
    await forEachInParallel(candidates, MAX_OPEN_FILES, async (path) => {
      const { nlink, ino } = await Deno.stat(join(newDir, path));
      if (nlink === 1) return;
      if ((await Deno.stat(join(former, basename(path)))).ino !== ino) {
        throw new Error(`pg_upgrade has linked another file as ${path}`);
      }
      linked.add(path);
    });
  }
  return linked;
}

/**
 * Hard-links every local file of the relations. A standby's free space maps, visibility maps and number of segment
 * files may differ from the primary's.
 */
export async function linkRelations(oldDir: string, newDir: string, relations: readonly string[]): Promise<void> {
  for (const [directory, wanted] of Map.groupBy(relations, dirname)) {
    const former = await formerDirectory(oldDir, directory);
    const filesByRelation = Map.groupBy(await listNames(former), (name) => relationOf(join(directory, name)));
    await forEachInParallel(wanted, MAX_OPEN_FILES, async (relation) => {
      const names = filesByRelation.get(relation) ?? [];
      if (!names.includes(basename(relation))) throw new Error(`It lacks the file ${join(former, basename(relation))}`);
      for (const name of names) await Deno.link(join(former, name), join(newDir, directory, name));
    });
  }
}
