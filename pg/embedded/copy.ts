import { dirname, isAbsolute, join, normalize, relative } from "node:path";
import { pathExists, syncPath } from "../../base/mod.ts";
import { EmbeddedError } from "./errors.ts";

/** How many files are copied at once. */
const COPIES_AT_ONCE = 16;
const OLD_DRAFT_MS = 3_600_000;
const EXECUTABLE_MODE = 0o755;
const LINKS_FILE = "native/pg-symlinks.json";

interface Link {
  /** Both paths are relative to the package's directory. */
  readonly source: string;
  readonly target: string;
}

async function listFiles(from: string, below: string): Promise<string[]> {
  const found: string[] = [];
  for await (const entry of Deno.readDir(join(from, below))) {
    const path = join(below, entry.name);
    if (entry.isDirectory) found.push(...await listFiles(from, path));
    else if (entry.isFile) found.push(path);
  }
  return found;
}

async function copyOne(from: string, to: string): Promise<void> {
  await Deno.copyFile(from, to);
  // PostgreSQL's user must be able to read the file, whatever this process's umask is.
  await Deno.chmod(to, EXECUTABLE_MODE);
  const file = await Deno.open(to);
  try {
    await file.sync();
  } finally {
    file.close();
  }
}

async function copyFiles(from: string, to: string): Promise<void> {
  const files = await listFiles(from, "native");
  const directories = [...new Set(files.map(dirname))].sort();
  for (const path of directories) {
    await Deno.mkdir(join(to, path), { recursive: true });
  }
  const all = new Set(directories.flatMap(parentsOf));
  for (const path of all) await Deno.chmod(join(to, path), EXECUTABLE_MODE);
  const left = [...files];
  const worker = async (): Promise<void> => {
    for (let path = left.pop(); path !== undefined; path = left.pop()) {
      await copyOne(join(from, path), join(to, path));
    }
  };
  await Promise.all(Array.from({ length: COPIES_AT_ONCE }, worker));
  await makeLinks(from, to);
  for (const path of all) await syncPath(join(to, path));
}

function parentsOf(path: string): string[] {
  const parts = path.split("/");
  return ["", ...parts.map((_, at) => parts.slice(0, at + 1).join("/"))];
}

/** npm packages cannot contain symlinks, so the package lists the ones to create. */
async function makeLinks(from: string, to: string): Promise<void> {
  const links: readonly Link[] = JSON.parse(
    await Deno.readTextFile(join(from, LINKS_FILE)),
  );
  for (const { source, target } of links) {
    if ([source, target].some(escapesPackage)) {
      throw new EmbeddedError(
        `The package's ${LINKS_FILE} names "${source}" and "${target}", one of which is outside of it`,
      );
    }
    await Deno.symlink(relative(dirname(target), source), join(to, target));
  }
}

function escapesPackage(path: string): boolean {
  return isAbsolute(path) || normalize(path).startsWith("..");
}

/** Removes temporary copies left by a crash. A recent one may still be in use by another process. */
async function removeOldDrafts(destination: string): Promise<void> {
  for await (const { name } of Deno.readDir(dirname(destination))) {
    const path = join(dirname(destination), name);
    if (!path.startsWith(`${destination}.draft-`)) continue;
    const { mtime } = await Deno.stat(path);
    if (Date.now() - (mtime?.getTime() ?? 0) < OLD_DRAFT_MS) continue;
    await Deno.remove(path, { recursive: true });
  }
}

/** Renames the copy into place. Another process may have installed the same package first. */
async function putInPlace(draft: string, destination: string): Promise<void> {
  try {
    await Deno.rename(draft, destination);
  } catch (error) {
    if (!await pathExists(destination)) throw error;
  }
  await syncPath(dirname(destination));
}

/**
 * Atomically copies a package to a world-readable directory, unless the copy exists.
 *
 * @param destination The copy's directory.
 * @param fetch Downloads the package. Called only if there is no copy.
 * @returns False if the copy already existed.
 */
export async function copyPackage(
  destination: string,
  fetch: () => Promise<string>,
): Promise<boolean> {
  if (await pathExists(destination)) return false;
  const from = await fetch();
  await Deno.mkdir(dirname(destination), {
    recursive: true,
    mode: EXECUTABLE_MODE,
  });
  await removeOldDrafts(destination);
  const draft = `${destination}.draft-${crypto.randomUUID().slice(0, 8)}`;
  try {
    await Deno.mkdir(draft);
    await copyFiles(from, draft);
    await putInPlace(draft, destination);
    return true;
  } finally {
    if (await pathExists(draft)) await Deno.remove(draft, { recursive: true });
  }
}
