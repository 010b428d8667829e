/**
 * The preflight checks of an ejection. They modify nothing, and reject a data directory that is in use, or that an
 * interrupted clone, rewind or upgrade has left inconsistent.
 *
 * @module
 */
import { join } from "node:path";
import { formatLsn, pathExists } from "../../base/mod.ts";
import { CONTROL_FILE } from "./clone/listing.ts";
import { hasWrittenParameters } from "./config/ejected_files.ts";
import { RECOVERY_NAME, scanToWalEnd } from "./eject_recovery.ts";
import type { DataDir } from "./host/data_dir.ts";
import { rewindMarker } from "./host/data_state.ts";
import { InstanceError } from "./host/errors.ts";
import { listTitles } from "./host/processes.ts";
import type { Instance } from "./instance.ts";
import type { FoundWalEnd } from "./wal/wal.ts";

const OTHER_NODE_HINT = "eject the copy of another node";

/** A data directory that has passed the checks. */
export interface EjectableDataDir {
  readonly systemId: string;
  readonly end: FoundWalEnd;
  /** False for a primary that has shut down cleanly. */
  readonly needsRecovery: boolean;
}

/** Describes an interrupted clone, rewind or upgrade, and what the operator can do about it; null if there is none. */
export async function whyUnfinished(path: string): Promise<string | null> {
  if (await pathExists(rewindMarker(path))) {
    return `A rewind of "${path}" did not finish, so its data is part old, part new: ${OTHER_NODE_HINT}`;
  }

  const hasControlFile = await pathExists(join(path, CONTROL_FILE));
  const isSetAside = !await pathExists(path) && await pathExists(`${path}.pgraft-old`);
  const rename = isSetAside ? ` and rename "${path}.pgraft-old" to "${path}"` : "";
  const hint = (staging: string): string =>
    hasControlFile || isSetAside
      ? `${OTHER_NODE_HINT}, or remove "${staging}"${rename} to eject the data from before it`
      : OTHER_NODE_HINT;
  const clone = `${path}.pgraft-new`;
  if (await pathExists(clone)) return `A clone into "${path}" did not finish: ${hint(clone)}`;

  // An upgrade's staging directory is harmless once the new data directory has been swapped in.
  const upgrade = `${path}.pgraft-upgrade`;
  if (!await pathExists(upgrade)) return null;
  const isSwapped = await pathExists(`${path}.pgraft-former`) && !await pathExists(join(upgrade, "new"));
  return isSwapped ? null : `A major upgrade of "${path}" did not finish: ${hint(upgrade)}`;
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
  const refusal = (why: string): InstanceError => new InstanceError("unreadable_data", why);
  const state = await data.inspect();
  if (state.kind === "empty") throw refusal(`"${path}" holds no database: ${OTHER_NODE_HINT}`);
  if (state.kind === "unusable") throw refusal(state.reason);
  if (!await hasWrittenParameters(data)) {
    throw refusal(`pgraft has never run the database in "${path}": start it as it is`);
  }

  const running = listTitles(path);
  if (running.length > 0 && !running.some(({ title }) => title.includes(RECOVERY_NAME))) {
    throw new InstanceError(
      "not_stopped",
      `PostgreSQL or another program still runs in "${path}", as process ${running[0]?.pid}: ` +
        "end it, or run pgraft stop --postgres",
    );
  }

  const unmounted = await data.whyNotMounted();
  if (unmounted !== null) throw refusal(unmounted);
  const end = await scanToWalEnd(instance);
  if (!isResuming && await isRecoveringBackup(data)) {
    const oldDataHint = await pathExists(`${path}.pgraft-old`)
      ? `, or put the data from before it, "${path}.pgraft-old", in its place`
      : "";
    throw refusal(
      `The copy in "${path}" was cloned or rewound, and is not consistent yet: ${OTHER_NODE_HINT}${oldDataHint}`,
    );
  }
  if (!isResuming && end.isShort) {
    throw refusal(
      `The WAL of "${path}" ends at ${formatLsn(end.lsn)}, where its data is not consistent yet: ${OTHER_NODE_HINT}`,
    );
  }
  return { systemId: state.systemId, end, needsRecovery: state.controlState !== "shut down" };
}

/** Whether recovery has yet to reach the end of the base backup or rewind that the directory came from. */
async function isRecoveringBackup(data: DataDir): Promise<boolean> {
  if (await pathExists(data.file("backup_label"))) return true;
  const control = await data.control();
  return control !== null && control.backupStartLsn !== 0;
}
