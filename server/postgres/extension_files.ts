import { join } from "node:path";
import { messageOf, readTextFileIfExists } from "../../base/mod.ts";
import { EXTENSION_VERSION, extensionFiles } from "../../pg/sql/mod.ts";

/** The result of installing the extension's files. */
export type ExtensionFilesResult =
  /** This version's files are in place. */
  | {
    readonly kind: "installed";
    readonly directory: string;
    readonly version: string;
  }
  /** The files of a newer version are in place. */
  | {
    readonly kind: "newer";
    readonly directory: string;
    readonly version: string;
  }
  /** The directory is not writable. */
  | {
    readonly kind: "not_writable";
    readonly directory: string;
    readonly why: string;
    /** The version of the existing files; null if there are none. */
    readonly version: string | null;
  };

/**
 * Compares versions number by number.
 *
 * @returns Below 0 when `a` is older, above 0 when it is newer.
 *
 * @example Usage
 * ```ts
 * import { compareVersions } from "./extension_files.ts";
 *
 * if (compareVersions("1.9", "1.10") >= 0) throw new Error("1.9 is older");
 * ```
 */
export function compareVersions(a: string, b: string): number {
  const [left, right] = [a, b].map((text) => text.split(".").map(Number));
  for (let i = 0; i < Math.max(left?.length ?? 0, right?.length ?? 0); i++) {
    const difference = (left?.[i] ?? 0) - (right?.[i] ?? 0);
    if (difference !== 0) return difference;
  }
  return 0;
}

/**
 * Installs the extension's files below `SHAREDIR`, if this process may write there.
 *
 * @param shareDir PostgreSQL's `SHAREDIR`.
 */
export async function installExtensionFiles(
  shareDir: string,
): Promise<ExtensionFilesResult> {
  return await writeExtensionFiles(join(shareDir, "extension"));
}

/**
 * Writes the extension's files to a directory. Several nodes may share it, so files are replaced atomically, the
 * control file last, and a newer version is kept.
 *
 * @param directory PostgreSQL's extension directory.
 */
export async function writeExtensionFiles(
  directory: string,
): Promise<ExtensionFilesResult> {
  const there = await readTextFileIfExists(join(directory, "pgraft.control"));
  const version = /^default_version\s*=\s*'([\d.]+)'/m.exec(there ?? "")?.[1];
  if (
    version !== undefined && compareVersions(version, EXTENSION_VERSION) > 0
  ) {
    return { kind: "newer", directory, version };
  }
  try {
    for (const { name, text } of extensionFiles().toReversed()) {
      await replace(join(directory, name), text);
    }
    return { kind: "installed", directory, version: EXTENSION_VERSION };
  } catch (error) {
    const why = messageOf(error);
    return { kind: "not_writable", directory, why, version: version ?? null };
  }
}

async function replace(path: string, text: string): Promise<void> {
  if (await readTextFileIfExists(path) === text) return;
  const draft = `${path}.${crypto.randomUUID()}.new`;
  try {
    await Deno.writeTextFile(draft, text, { createNew: true, mode: 0o644 });
    // The server's user must be able to read the file, regardless of the umask.
    await Deno.chmod(draft, 0o644);
    await Deno.rename(draft, path);
  } catch (error) {
    await Deno.remove(draft).catch(() => {});
    throw error;
  }
}
