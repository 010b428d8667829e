import { join } from "node:path";
import { listNames, pathExists, readTextFileIfExists } from "../../base/mod.ts";
import { readControl } from "./control_file.ts";
import type { InstanceContext } from "./instance_context.ts";
import { type DataState, readUpgradeMark } from "./types.ts";

/** What a fresh file system has in its root. */
const HARMLESS_NAMES: readonly string[] = ["lost+found"];

/** The marker file that exists next to the data directory during a rewind. It holds the former pg_control (R29). */
export function rewindMarker(dataDir: string): string {
  return `${dataDir}.rewinding`;
}

async function namesIn(path: string): Promise<string[]> {
  const names = await listNames(path);
  return names.filter((name) => !HARMLESS_NAMES.includes(name));
}

function unusable(reason: string): DataState {
  return { kind: "unusable", reason };
}

/**
 * Says which major version wrote a data directory.
 *
 * @param dataDir The directory.
 * @returns Such as 17; null without data or without read permission.
 */
export async function dataMajor(dataDir: string): Promise<number | null> {
  try {
    const text = await readTextFileIfExists(join(dataDir, "PG_VERSION"));
    const major = parseInt(text ?? "", 10);
    return Number.isInteger(major) ? major : null;
  } catch (error) {
    if (error instanceof Deno.errors.PermissionDenied) return null;
    throw error;
  }
}

type Site = Pick<InstanceContext, "dataDir" | "options">;

async function look(context: Site): Promise<DataState> {
  const { dataDir, options } = context;
  const names = await namesIn(dataDir);
  if (names.length === 0) return { kind: "empty" };
  const version = await readTextFileIfExists(join(dataDir, "PG_VERSION"));
  if (version === null) {
    return unusable(
      `"${dataDir}" holds files but no PostgreSQL data: choose an empty directory, or move them away`,
    );
  }
  if (await pathExists(rewindMarker(dataDir))) {
    return unusable(
      `A rewind of "${dataDir}" did not finish, so its data is part old, part new: clone it anew`,
    );
  }
  const major = parseInt(version, 10);
  if (major !== options.binaries.major) {
    return {
      kind: "unusable",
      isOtherVersion: true,
      reason:
        `"${dataDir}" was written by PostgreSQL ${version.trim()}, and "${options.binaries.dir}" is version ${options.binaries.version}: install PostgreSQL ${version.trim()} and write "version = ${version.trim()}" in [postgresql], or upgrade the data with pg_upgrade`,
    };
  }
  const control = await readControl(dataDir);
  if (typeof control !== "string") {
    const origin = await readUpgradeMark(dataDir);
    return { kind: "present", major, ...control, ...origin && { origin } };
  }
  return unusable(
    `The pg_control of "${dataDir}" cannot be used, ${control}: clone the directory anew, or restore a backup`,
  );
}

/** Returns the state of the data directory without starting PostgreSQL. */
export async function inspectDataDir(context: Site): Promise<DataState> {
  try {
    return await look(context);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) {
      return unusable(
        `"${context.dataDir}" lacks global/pg_control, so it is half a data directory: move it away, or clone it anew`,
      );
    }
    if (
      !(error instanceof Deno.errors.PermissionDenied) &&
      !(error instanceof Deno.errors.NotADirectory)
    ) {
      throw error;
    }
    return unusable(
      `"${context.dataDir}" cannot be read: it must be a directory that this user may enter`,
    );
  }
}
