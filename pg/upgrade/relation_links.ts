/**
 * The hard links between the old and the new data directory of an upgrade. The primary finds out which relations
 * pg_upgrade has linked, and each standby links the same relations from its own files.
 *
 * A relation is identified by the path of its first file, relative to the data directory. For example, `base/5/16384`
 * stands for that file, `16384.1`, `16384_fsm` and `16384_vm`.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import { forEachInParallel, listNames } from "../../base/mod.ts";
import {
  type BackupListing,
  dataMajor,
  listBackup,
  pathsOfRelations,
  type RelationList,
  relationOf,
  totalBytesOf,
} from "../instance/mod.ts";

/** How many file operations an upgrade runs concurrently. */
export const MAX_OPEN_FILES = 16;
const RELATIONS_PER_LIST = 10_000;
/** A tablespace has a directory for each major version. */
const VERSION_DIRECTORY = /^(pg_tblspc\/\d+)\/PG_[^/]+/;

/** The two data directories of an upgrade. */
export interface UpgradeDirectoryPair {
  readonly oldDir: string;
  readonly newDir: string;
}

/** Maps a subdirectory of the new data directory to the old one. Only a tablespace's version directory differs. */
async function findOldSubdirectory(oldDir: string, directory: string): Promise<string> {
  const [, tablespace] = VERSION_DIRECTORY.exec(directory) ?? [];
  if (tablespace === undefined) return join(oldDir, directory);
  const prefix = `PG_${await dataMajor(oldDir)}_`;
  // If there is no such directory, the bare prefix yields a path that does not exist. A caller that needs a file from
  // it then fails, and names that path.
  const oldVersion = (await listNames(join(oldDir, tablespace))).find((name) => name.startsWith(prefix)) ?? prefix;
  return join(oldDir, directory.replace(VERSION_DIRECTORY, `$1/${oldVersion}`));
}

/** Returns the relations among `paths` that pg_upgrade has hard-linked from the old directory. */
export async function findLinked(oldDir: string, newDir: string, paths: readonly string[]): Promise<Set<string>> {
  const linked = new Set<string>();
  const relations = paths.filter((path) => relationOf(path) === path);
  for (const [directory, candidates] of Map.groupBy(relations, dirname)) {
    const oldSubdir = await findOldSubdirectory(oldDir, directory);
    await forEachInParallel(candidates, MAX_OPEN_FILES, async (path) => {
      const { nlink, ino } = await Deno.stat(join(newDir, path));
      // A file with a single link was created by the new version.
      if (nlink === 1) return;
      // Standbys link by name, which is correct only if the file has the same name in both directories.
      if ((await Deno.stat(join(oldSubdir, basename(path)))).ino !== ino) {
        throw new Error(`pg_upgrade linked an unexpected file to ${path}`);
      }
      linked.add(path);
    });
  }
  return linked;
}

/** Divides the new directory into the relations that a standby links, and the files that it must receive. */
export async function listTransfer(
  { oldDir, newDir }: UpgradeDirectoryPair,
): Promise<BackupListing & { readonly linked: readonly RelationList[] }> {
  const { files, ...layout } = await listBackup(newDir);
  const relations = await findLinked(oldDir, newDir, files.map(({ path }) => path));
  const unlisted = [...relations];
  const linked: RelationList[] = [];
  while (unlisted.length > 0) linked.push(unlisted.splice(-RELATIONS_PER_LIST).join("\n"));
  return { ...layout, linked, files: files.filter(({ path }) => !relations.has(relationOf(path) ?? "")) };
}

/** The size of the files that do not belong to user relations, and that pg_upgrade therefore recreates. */
export async function measureUnlinkedFiles(
  { dataDir, relations }: { readonly dataDir: string; readonly relations: RelationList },
): Promise<number> {
  const userRelations = pathsOfRelations(relations);
  const { files } = await listBackup(dataDir);
  return totalBytesOf(files.filter(({ path }) => !userRelations.has(relationOf(path) ?? "")));
}

/**
 * Hard-links every local file of the relations. A standby's free space maps, visibility maps and number of segment
 * files may differ from the primary's.
 */
export async function linkRelations(
  { oldDir, newDir, linked }: UpgradeDirectoryPair & { readonly linked: readonly RelationList[] },
): Promise<void> {
  const relations = linked.flatMap((list) => list.split("\n"));
  for (const [directory, wanted] of Map.groupBy(relations, dirname)) {
    const oldSubdir = await findOldSubdirectory(oldDir, directory);
    const filesByRelation = Map.groupBy(await listNames(oldSubdir), (name) => relationOf(join(directory, name)));
    await forEachInParallel(wanted, MAX_OPEN_FILES, async (relation) => {
      const names = filesByRelation.get(relation) ?? [];
      if (!names.includes(basename(relation))) {
        throw new Error(`File ${join(oldSubdir, basename(relation))} is missing on the standby`);
      }
      for (const name of names) await Deno.link(join(oldSubdir, name), join(newDir, directory, name));
    });
  }
}
