import { removeIfThere } from "./files.ts";
import { formatLsn, type Lsn } from "../lsn.ts";

/** Why data, WAL or a member is not the only good copy. A new way to destroy one needs a case here. */
export type Expendable =
  /** A temporary or unfinished copy. Its original is untouched. */
  | { readonly kind: "scratch" }
  /** Files of a timeline on which no record was written (R17, R19). */
  | { readonly kind: "no_records" }
  /** WAL whose records are, or are about to be, durable in another file. */
  | { readonly kind: "superseded" }
  /** What is left of something that has passed the gate with another reason. */
  | { readonly kind: "given_up" }
  /** WAL or a backup that no retention policy and no archive asks for. */
  | { readonly kind: "unwanted" }
  /** A member's spare copy of WAL that is not archived yet, on a disk that PostgreSQL needs. */
  | { readonly kind: "no_room" }
  /** A whole clone is ready to take its place, and the copy before it is still kept (R29). */
  | { readonly kind: "cloned"; readonly source: string }
  | { readonly kind: "clone_streams"; readonly upstream: number }
  /** The open primary's history holds all of its WAL (R4). */
  | { readonly kind: "held_by_primary"; readonly primary: number; readonly epoch: number }
  /** The WAL beyond the fork is outside the history of a granted epoch (R29). */
  | { readonly kind: "diverged"; readonly epoch: number; readonly sinceLsn: Lsn }
  /** An interrupted rewind has left a directory that can never start, and that has no position (R4). */
  | { readonly kind: "half_rewound" }
  /** A major upgrade is committed, or over (R44). */
  | { readonly kind: "upgraded" }
  /** No sync rule names the member any more (R18). */
  | { readonly kind: "left_rules" }
  /** The member has come back without its disk, and the cluster does not need that disk's data (R34). */
  | { readonly kind: "replaced" }
  /** Nothing proves it: an operator has taken the decision with this command. */
  | { readonly kind: "operator"; readonly command: string };

type DestructionLog = (level: "debug" | "info", message: string) => void;

/** The reasons that occur in the daily work of a healthy node. */
const ROUTINE: readonly Expendable["kind"][] = ["scratch", "no_records", "superseded", "given_up", "unwanted"];

let log: DestructionLog | null = null;

/** Sets where this process logs what it destroys. */
export function logDestructionTo(sink: DestructionLog | null): void {
  log = sink;
}

/**
 * The one gate for whatever removes, overwrites or rewinds a data directory or WAL, or expels a member. The reason is
 * logged first, so that it is there after a crash. The lint rule `destroy-gate` refuses such calls anywhere but in `act`.
 *
 * @param what The action, as the start of a sentence: `Deleting "/data/pg.pgraft-old"`.
 */
export function destroy<T>(what: string, reason: Expendable, act: () => Promise<T>): Promise<T> {
  log?.(ROUTINE.includes(reason.kind) ? "debug" : "info", `${what}, because ${describe(reason)}`);
  return act();
}

/** Deletes a file or a directory through the gate, if it is there. */
export async function destroyPath(path: string, reason: Expendable): Promise<void> {
  const isMissing = await Deno.lstat(path).then(() => false, (error) => error instanceof Deno.errors.NotFound);
  if (!isMissing) await destroy(`Deleting "${path}"`, reason, () => removeIfThere(path));
}

function describe(reason: Expendable): string {
  switch (reason.kind) {
    case "scratch":
      return "it is a temporary or unfinished copy";
    case "no_records":
      return "no record was written on that timeline";
    case "superseded":
      return "another file has its records";
    case "given_up":
      return "it was given up before";
    case "unwanted":
      return "no backup and no archive needs it";
    case "no_room":
      return "PostgreSQL needs the room, and this is a spare copy";
    case "cloned":
      return `a whole clone of ${reason.source} takes its place`;
    case "clone_streams":
      return `the clone that has replaced it streams from node ${reason.upstream}`;
    case "held_by_primary":
      return `node ${reason.primary}, the open primary of epoch ${reason.epoch}, has all of its WAL`;
    case "diverged":
      return `its WAL after ${formatLsn(reason.sinceLsn)} is not in the history of epoch ${reason.epoch}`;
    case "half_rewound":
      return "an interrupted rewind has left it unusable";
    case "upgraded":
      return "the new major version has the data";
    case "left_rules":
      return "no commit depends on its copy any more";
    case "replaced":
      return "a new disk replaces it, and the cluster does not need the former one";
    case "operator":
      return `an operator has run ${reason.command}`;
  }
}
