/**
 * Writes the extension's control file and scripts to PostgreSQL's share directory, where `CREATE EXTENSION` looks for
 * them. That directory often belongs to root, so a failure to write is an ordinary result.
 *
 * @module
 */
import { join } from "node:path";
import { messageOf, readTextFileIfExists } from "../../base/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { EXTENSION_VERSION, extensionFiles } from "../../pg/sql/mod.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import type { ExtensionJson } from "./schemas.ts";

/** Whether the files of this version, or of a newer one, are in place. `version` is null if there are none. */
export type ExtensionFilesResult = ExtensionJson["files"];

/**
 * Compares versions number by number: negative if `a` is older, positive if it is newer. A missing number is 0.
 *
 * @example Usage
 * ```ts
 * import { compareVersions } from "./extension_files.ts";
 *
 * if (compareVersions("1.9", "1.10") >= 0) throw new Error("1.9 is older");
 * ```
 */
export function compareVersions(a: string, b: string): number {
  const left = a.split(".").map(Number);
  const right = b.split(".").map(Number);
  for (let i = 0; i < Math.max(left.length, right.length); i++) {
    const difference = (left[i] ?? 0) - (right[i] ?? 0);
    if (difference !== 0) return difference;
  }
  return 0;
}

/** Installs the extension's files where this node's server looks for them. */
export async function installFilesForInstance(instance: Instance): Promise<ExtensionFilesResult> {
  const rows = await instance.query<{ setting: string }>(
    "select setting from pg_catalog.pg_config where name = 'SHAREDIR'",
  );
  const shareDir = rows[0]?.setting ?? "";
  if (shareDir.startsWith("/")) return await writeExtensionFiles(join(shareDir, "extension"));
  const reason = "Could not determine the server's extension directory";
  return { kind: "not_writable", directory: shareDir, reason, version: null };
}

/**
 * Writes the extension's files to a directory. Several nodes may share it, so files are replaced atomically, the
 * control file last, and a newer version is kept.
 */
export async function writeExtensionFiles(directory: string): Promise<ExtensionFilesResult> {
  const controlFile = await readTextFileIfExists(join(directory, "pgraft.control"));
  const version = /^default_version\s*=\s*'([\d.]+)'/m.exec(controlFile ?? "")?.[1];
  if (version !== undefined && compareVersions(version, EXTENSION_VERSION) > 0) {
    return { kind: "newer", directory, version };
  }
  try {
    // extensionFiles() lists the control file first. It must not announce a version whose script is still missing.
    for (const { name, text } of extensionFiles().toReversed()) await replaceFile(join(directory, name), text);
    return { kind: "installed", directory, version: EXTENSION_VERSION };
  } catch (error) {
    const reason = messageOf(error);
    return { kind: "not_writable", directory, reason, version: version ?? null };
  }
}

/** Replaces a file atomically, unless it already has this text. */
async function replaceFile(path: string, text: string): Promise<void> {
  if (await readTextFileIfExists(path) === text) return;
  const draft = `${path}.${crypto.randomUUID()}.new`;
  try {
    await Deno.writeTextFile(draft, text, { createNew: true, mode: 0o644 });
    // The server's user must be able to read the file, regardless of the umask.
    await Deno.chmod(draft, 0o644);
    await Deno.rename(draft, path);
  } catch (error) {
    await Deno.remove(draft).catch(logAtDebug("Could not remove a temporary extension file"));
    throw error;
  }
}
