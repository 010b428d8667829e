import type { BackupSetup } from "../platform/config/backup_setup.ts";
import { valuePart } from "../platform/state/machine.ts";

/** A change of the cluster's backup settings. `version` is the one that the change was checked against. */
type SetupCommand =
  | ({ readonly type: "set" } & Omit<BackupSetup, "inherited">)
  | { readonly type: "inherit"; readonly texts: BackupSetup["inherited"]; readonly credentials?: string | null };

/** The settings of a cluster that has never had a target. */
export const NO_BACKUP_SETUP: BackupSetup = { version: 0, given: {}, inherited: {}, credentials: null };

/** The cluster's backup settings. */
export const BACKUP_SETUP = valuePart<BackupSetup, SetupCommand, { readonly kind: "done" | "refused" }>({
  id: 12,
  name: "backup_setup",
  empty: NO_BACKUP_SETUP,
  apply: (state, command) => {
    if (command.type === "inherit") {
      // Those of a restore count until an operator sets the cluster's backups up.
      const credentials = state.credentials ?? (state.version === 0 && command.credentials || null);
      return { state: { ...state, inherited: command.texts, credentials }, result: { kind: "done" } };
    }
    const { version, given, credentials } = command;
    if (version !== state.version) return { state, result: { kind: "refused" } };
    return { state: { ...state, version: version + 1, given, credentials }, result: { kind: "done" } };
  },
});
