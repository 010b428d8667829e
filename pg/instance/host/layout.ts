/**
 * The names of the files in a data directory, and of the directories beside it, that several modules must agree on.
 *
 * @module
 */
import { join } from "node:path";

export const CONTROL_FILE = "global/pg_control";
/** The user's parameters and pgraft's defaults. postgresql.conf includes it last. */
export const PARAMETERS_FILE = "pgraft_parameters.conf";
/** The access rules of a server that pgraft has started. Any other start uses pg_hba.conf, which rejects clients. */
export const ACTIVE_HBA_FILE = "pgraft_hba.conf";
export const ACTIVE_IDENT_FILE = "pgraft_ident.conf";
/** Holds the data's identity. It is inside the data directory, so that clones and rewinds copy it with the data. */
export const MARK_FILE = "pgraft_copy";

/** The directories beside a data directory. They share its parent, so that a rename can exchange them atomically. */
export interface SiblingDirectories {
  /** New data, while initdb, a clone or a restore builds it. */
  readonly staging: string;
  /** The data that a clone has replaced, until that clone streams. */
  readonly replaced: string;
  /** Data that is being deleted. */
  readonly dropped: string;
  /** The work area of a major upgrade. It contains `newVersion` and `rehearsal`. */
  readonly upgradeStaging: string;
  /** The new version's data, until it replaces the data directory. */
  readonly newVersion: string;
  /** The upgrade rehearsal's copy of the old catalogs. */
  readonly rehearsal: string;
  /** The old version's data, from its replacement until the operator finishes the upgrade. */
  readonly formerVersion: string;
}

export function siblingsOf(dataDir: string): SiblingDirectories {
  const upgradeStaging = `${dataDir}.pgraft-upgrade`;
  return {
    staging: `${dataDir}.pgraft-new`,
    replaced: `${dataDir}.pgraft-old`,
    dropped: `${dataDir}.pgraft-dropped`,
    upgradeStaging,
    newVersion: join(upgradeStaging, "new"),
    rehearsal: join(upgradeStaging, "copy"),
    formerVersion: `${dataDir}.pgraft-former`,
  };
}

/**
 * The file that exists beside the data directory during a rewind, and holds the former pg_control. If it is found
 * later, the rewind was interrupted and the data must be cloned again.
 */
export function rewindMarker(dataDir: string): string {
  return `${dataDir}.rewinding`;
}
