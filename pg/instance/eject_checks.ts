/**
 * The preflight checks of an ejection, which converts a node to a standalone PostgreSQL. They modify nothing, and
 * reject a data directory that is in use, or that an interrupted clone, rewind or upgrade has left inconsistent.
 *
 * @module
 */
import { join } from "node:path";
import { formatLsn, pathExists } from "../../base/mod.ts";
import { hasWrittenParameters } from "./config/ejected_files.ts";
import { RECOVERY_NAME, scanToWalEnd } from "./eject_recovery.ts";
import type { DataDir } from "./host/data_dir.ts";
import { InstanceError } from "./host/errors.ts";
import { CONTROL_FILE, rewindMarker, siblingsOf } from "./host/layout.ts";
import { listTitles } from "./host/processes.ts";
import type { Instance } from "./instance.ts";
import type { FoundWalEnd } from "./wal/wal.ts";

const OTHER_NODE_HINT = "eject another node";

/** A data directory that has passed the checks. */
export interface EjectableDataDir {
  readonly systemId: string;
  /** Where its WAL ends. */
  readonly end: FoundWalEnd;
  /** False for a primary that has shut down cleanly. */
  readonly needsRecovery: boolean;
}

/** Describes an interrupted clone, rewind or upgrade, and what the operator can do about it; null if there is none. */
export async function whyUnfinished(path: string): Promise<string | null> {
  if (await pathExists(rewindMarker(path))) {
    return `A rewind of "${path}" did not finish, so the data is inconsistent: ${OTHER_NODE_HINT}`;
  }

  const { staging, upgradeStaging, newVersion, formerVersion } = siblingsOf(path);
  if (await pathExists(staging)) return `A clone into "${path}" did not finish: ${await recoveryHint(path, staging)}`;
  if (!await pathExists(upgradeStaging)) return null;

  // An upgrade's staging directory is harmless once the new data directory has been swapped in.
  const isSwapped = await pathExists(formerVersion) && !await pathExists(newVersion);
  if (isSwapped) return null;
  return `A major upgrade of "${path}" did not finish: ${await recoveryHint(path, upgradeStaging)}`;
}

/** What the operator can do about an unfinished staging directory. That depends on where the previous data is. */
async function recoveryHint(path: string, staging: string): Promise<string> {
  // The previous data is still in place.
  if (await pathExists(join(path, CONTROL_FILE))) {
    return `${OTHER_NODE_HINT}, or remove "${staging}" to eject the previous data directory`;
  }

  // The swap was interrupted: the previous data was moved aside, but the new data was not moved in.
  const { replaced } = siblingsOf(path);
  if (!await pathExists(path) && await pathExists(replaced)) {
    return `${OTHER_NODE_HINT}, or remove "${staging}" and rename "${replaced}" to "${path}" to eject ` +
      "the previous data directory";
  }
  return OTHER_NODE_HINT;
}

/**
 * Checks that the data directory can be ejected, and finds the end of its WAL.
 *
 * With `isResuming`, an earlier attempt has passed these checks. Its server may still be modifying the files.
 *
 * @throws {InstanceError} If the directory is incomplete or in use.
 */
export async function checkEjection(
  instance: Instance,
  { isResuming }: { readonly isResuming: boolean },
): Promise<EjectableDataDir> {
  const { data } = instance;
  const { path } = data;
  const state = await data.inspect();
  if (state.kind === "empty") throw refusal(`Data directory "${path}" is empty: ${OTHER_NODE_HINT}`);
  if (state.kind === "unusable") throw refusal(state.reason);
  if (!await hasWrittenParameters(data)) {
    throw refusal(`The database in "${path}" was never managed by pgraft. Start PostgreSQL directly`);
  }

  // A server left by an interrupted ejection is tolerated, because the next ejection begins by stopping it.
  const running = listTitles(path);
  const isEarlierEjection = running.some(({ title }) => title.includes(RECOVERY_NAME));
  if (running.length > 0 && !isEarlierEjection) {
    throw new InstanceError(
      "not_stopped",
      `Data directory "${path}" is still in use by process ${running[0]?.pid}. Stop that process, or ` +
        "run pgraft stop --postgres",
    );
  }

  const unmounted = await data.whyNotMounted();
  if (unmounted !== null) throw refusal(unmounted);
  const end = await scanToWalEnd(instance);
  if (!isResuming) await requireConsistent(data, end);
  return { systemId: state.systemId, end, needsRecovery: state.controlState !== "shut down" };
}

/** Throws unless replaying the local WAL is enough to make the data consistent. */
async function requireConsistent(data: DataDir, end: FoundWalEnd): Promise<void> {
  const { path } = data;
  if (await isRecoveringBackup(data)) {
    const { replaced } = siblingsOf(path);
    let hint = OTHER_NODE_HINT;
    if (await pathExists(replaced)) hint += `, or move the previous data directory "${replaced}" back`;
    throw refusal(`Data directory "${path}" was cloned or rewound, and is not consistent yet: ${hint}`);
  }
  if (end.isShort) {
    throw refusal(
      `WAL in "${path}" ends at ${formatLsn(end.lsn)}, before the consistent recovery point: ${OTHER_NODE_HINT}`,
    );
  }
}

function refusal(message: string): InstanceError {
  return new InstanceError("unreadable_data", message);
}

/** Whether recovery has yet to reach the end of the base backup or rewind that the directory came from. */
async function isRecoveringBackup(data: DataDir): Promise<boolean> {
  if (await pathExists(data.file("backup_label"))) return true;
  // Recovery renames backup_label when it starts. From then on, pg_control tracks the backup until its end is replayed.
  const control = await data.control();
  return control !== null && control.backupStartLsn !== 0;
}
