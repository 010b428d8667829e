/**
 * Classifies a data directory as empty, usable or unusable, from its files alone.
 *
 * @module
 */
import { join } from "node:path";
import { listNames, nullIfMissing, pathExists, readTextFileIfExists } from "../../../base/mod.ts";
import type { Binaries } from "./binaries.ts";
import { type ControlData, readControl } from "./control_file.ts";
import { rewindMarker } from "./layout.ts";
import { linkTarget } from "./wal_disk.ts";

/** The state of a data directory, read without starting PostgreSQL. */
export type DataState = { readonly kind: "empty" } | PresentData | UnusableData;

/** A directory that has content, but that PostgreSQL cannot start from. */
interface UnusableData {
  readonly kind: "unusable";
  readonly cause: UnusableCause;
  /** The message for the operator, with what to do. */
  readonly reason: string;
}

type UnusableCause =
  /** It has no PG_VERSION, or no valid pg_control. */
  | "invalid"
  /** It cannot be read, so nothing is known about the data. */
  | "unreadable"
  /** Another major version wrote it. */
  | "other_version"
  /** A rewind was interrupted. */
  | "half_rewound"
  /** `pg_wal` or its target does not exist. */
  | "wal_missing"
  /** The same, and `wal_dir` is unusable, so a clone would fail too. Only `DataDir.inspect()` reports this. */
  | "wal_disk_missing";

/** A data directory that PostgreSQL can start from. */
export interface PresentData extends Omit<ControlData, "standbyLimits" | "backupStartLsn"> {
  readonly kind: "present";
  /** The major version that wrote it. */
  readonly major: number;
}

/** Returns the state of a data directory without starting PostgreSQL. */
export async function inspectDataDir(dataDir: string, binaries: Binaries): Promise<DataState> {
  try {
    return await classify(dataDir, binaries);
  } catch (error) {
    // pg_control is the only file whose absence makes `classify()` throw.
    if (error instanceof Deno.errors.NotFound) {
      return unusable(
        "invalid",
        `Data directory "${dataDir}" is incomplete: global/pg_control is missing. Move the ` +
          "directory away, or clone it again",
      );
    }
    const isInaccessible = error instanceof Deno.errors.PermissionDenied || error instanceof Deno.errors.NotADirectory;
    if (!isInaccessible) throw error;
    const reason = `"${dataDir}" cannot be read: not a directory, or permission denied`;
    return unusable("unreadable", reason);
  }
}

async function classify(dataDir: string, binaries: Binaries): Promise<DataState> {
  // A fresh file system has lost+found in its root.
  if ((await listNames(dataDir)).every((name) => name === "lost+found")) return { kind: "empty" };
  const version = (await readTextFileIfExists(join(dataDir, "PG_VERSION")))?.trim();
  if (version === undefined) {
    return unusable(
      "invalid",
      `"${dataDir}" is not empty and is not a PostgreSQL data directory. Choose an empty ` +
        "directory, or move the files away",
    );
  }
  // This precedes the checks of pg_control and the WAL, which an interrupted rewind may have left in any state.
  if (await pathExists(rewindMarker(dataDir))) {
    const reason = `A rewind of "${dataDir}" did not finish, so the data is inconsistent. Clone the node again`;
    return unusable("half_rewound", reason);
  }

  const major = parseInt(version, 10);
  if (major !== binaries.major) {
    return unusable(
      "other_version",
      `"${dataDir}" was written by PostgreSQL ${version}, but the binaries in "${binaries.dir}" are version ` +
        `${binaries.version}. Install PostgreSQL ${version} and set "version = ${version}" in [postgresql], or ` +
        "upgrade the data with pg_upgrade",
    );
  }

  const control = await readControl(dataDir);
  if (!control.ok) {
    return unusable(
      "invalid",
      `Invalid pg_control in "${dataDir}": ${control.reason}. Clone the node again, or restore a backup`,
    );
  }

  const wal = join(dataDir, "pg_wal");
  if (await isWalMissing(wal)) {
    const target = await linkTarget(wal) ?? wal;
    const reason =
      `The WAL of "${dataDir}" is missing from "${target}". Mount the WAL disk. Otherwise this node will be ` +
      "cloned once another node is the primary";
    return unusable("wal_missing", reason);
  }

  return { kind: "present", major, ...control.value };
}

/** Checks twice, because the first check may fall between the two renames with which `WalDisk` moves the WAL. */
async function isWalMissing(walDir: string): Promise<boolean> {
  if (await nullIfMissing(Deno.stat(walDir)) !== null) return false;
  return await nullIfMissing(Deno.stat(walDir)) === null;
}

function unusable(cause: UnusableCause, reason: string): UnusableData {
  return { kind: "unusable", cause, reason };
}

/** Returns the major version that wrote a data directory; null if PG_VERSION is missing or unreadable. */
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
