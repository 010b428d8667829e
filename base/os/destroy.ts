/**
 * The single entry point for deleting, overwriting or rewinding data and WAL, and for expelling a member.
 *
 * pgraft must never destroy what may be the only good copy of a commit. So each caller has to state why that is not the
 * case, and the reason is logged. The lint rule `destroy-gate` rejects destructive calls that bypass this module.
 *
 * @module
 */
import type { EventLog } from "../log.ts";
import { formatLsn, type Lsn } from "../lsn.ts";
import { removeIfExists } from "./files.ts";

/** Why data, WAL or a member is not the only good copy. A new way to destroy one needs a case here. */
export type Expendable =
  /** A temporary or unfinished copy. Its original is untouched. */
  | { readonly kind: "scratch" }
  /** Files of a timeline on which no record was written, so that they hold no commit (R17, R19). */
  | { readonly kind: "no_records" }
  /** WAL whose records are, or are about to be, durable in another file. */
  | { readonly kind: "superseded" }
  /** The remains of something whose destruction was already justified by another reason. */
  | { readonly kind: "given_up" }
  /** WAL or a backup that no retention policy or archive needs. */
  | { readonly kind: "unwanted" }
  /** A redundant copy of unarchived WAL, whose disk space PostgreSQL needs. */
  | { readonly kind: "no_room" }
  /** A complete clone is ready to replace it, and the data directory before it is still retained (R29). */
  | { readonly kind: "cloned"; readonly source: string }
  /** The clone that replaced it is now streaming. */
  | { readonly kind: "clone_streams"; readonly upstream: number }
  /** The primary accepts clients, and its history includes all WAL of this data directory (R4). */
  | { readonly kind: "held_by_primary"; readonly primary: number; readonly epoch: number }
  /** The WAL after `sinceLsn` is not in that epoch's history, so the server cannot follow the primary with it (R29). */
  | { readonly kind: "diverged"; readonly epoch: number; readonly sinceLsn: Lsn }
  /** An interrupted rewind has left a directory that can never start, and that has no usable WAL position (R4). */
  | { readonly kind: "half_rewound" }
  /** A major upgrade is committed or finished, and no member returns to the old version after that (R44). */
  | { readonly kind: "upgraded" }
  /** The member is in no current or pending set of synchronous standbys, so no commit depends on it (R18). */
  | { readonly kind: "left_rules" }
  /** The member has come back without its disk, and the cluster does not need that disk's data (R34). */
  | { readonly kind: "replaced" }
  /** It is not known to be safe, but an operator has requested it with this command. */
  | { readonly kind: "operator"; readonly command: string };

type DestructionLog = EventLog<"debug" | "info">;

/** Reasons that occur in normal operation, and are logged only at debug level. */
const ROUTINE: readonly Expendable["kind"][] = ["scratch", "no_records", "superseded", "given_up", "unwanted"];

let log: DestructionLog | null = null;

/** Sets where this process logs what it destroys. */
export function logDestructionTo(sink: DestructionLog | null): void {
  log = sink;
}

/**
 * Logs a destructive action with its reason, and then runs it. In that order, the entry survives a crash in between.
 *
 * @param what The action, as a log message: `Deleting "/data/pg.pgraft-old"`.
 */
export function destroy<T>(what: string, reason: Expendable, act: () => Promise<T>): Promise<T> {
  log?.(ROUTINE.includes(reason.kind) ? "debug" : "info", "destructive_action", what, { reason: describe(reason) });
  return act();
}

/** Deletes a file or directory tree through {@linkcode destroy}. A missing path is neither logged nor an error. */
export async function destroyPath(path: string, reason: Expendable): Promise<void> {
  try {
    await Deno.lstat(path);
  } catch (error) {
    // After any other error the path may exist, so attempt the removal and let it report the failure.
    if (error instanceof Deno.errors.NotFound) return;
  }
  await destroy(`Deleting "${path}"`, reason, () => removeIfExists(path));
}

function describe(reason: Expendable): string {
  switch (reason.kind) {
    case "scratch":
      return "the data is temporary or incomplete";
    case "no_records":
      return "no WAL was written on that timeline";
    case "superseded":
      return "another file contains the same records";
    case "given_up":
      return "the data was already discarded";
    case "unwanted":
      return "not needed for any backup or WAL archive";
    case "no_room":
      return "PostgreSQL needs the disk space, and this copy is redundant";
    case "cloned":
      return `replaced by a complete clone of ${reason.source}`;
    case "clone_streams":
      return `the replacement clone is streaming from node ${reason.upstream}`;
    case "held_by_primary":
      return `node ${reason.primary}, the primary in epoch ${reason.epoch}, has all of this WAL`;
    case "diverged":
      return `the WAL after ${formatLsn(reason.sinceLsn)} diverges from the history of epoch ${reason.epoch}`;
    case "half_rewound":
      return "an interrupted rewind left the data directory unusable";
    case "upgraded":
      return "the data was upgraded to the new major version";
    case "left_rules":
      return "no commit depends on the node's data anymore";
    case "replaced":
      return "the node has a new disk, and the cluster does not need the old one";
    case "operator":
      return `an operator ran ${reason.command}`;
  }
}
