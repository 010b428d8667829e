/**
 * Observes a server without a query, from postmaster.pid, pg_control and process titles (R37). This works while it
 * accepts no connections, or while a lock on a catalog blocks every query.
 *
 * @module
 */
import { type Lsn, parseLsn, pathExists } from "../../../base/mod.ts";
import type { ControlData } from "../host/control_file.ts";
import type { DataDir } from "../host/data_dir.ts";
import { auxiliaryProcesses, listTitles } from "../host/processes.ts";
import { segmentOfName } from "../wal/file_names.ts";
import type { Processes } from "./postmaster.ts";

/** A server's state as read from its files and process titles, without a query. */
export interface OutsideView {
  /** `warm` is a standby with `hot_standby` off. One that is `starting` admits no sessions either, or not yet. */
  readonly state: "starting" | "warm" | "standby" | "primary" | "stopping";
  /** Whether it is past its crash recovery, and past the end of the base backup or rewind that it began from. */
  readonly isInStandbyMode: boolean;
  /** Null without a walreceiver. `flushLsn` is null until it streams. */
  readonly receiver: { readonly pid: number; readonly flushLsn: Lsn | null } | null;
  /** The WAL segment that is being replayed; null for none. */
  readonly replaying: { readonly startLsn: Lsn; readonly endLsn: Lsn } | null;
  /** Whether replay waits for sessions. */
  readonly isReplayBlocked: boolean;
  /** The timeline of the last checkpoint. */
  readonly timeline: number;
}

/** Observes the server without a query (R37). Returns null until postmaster.pid has a status line. */
export async function readOutsideView(
  data: DataDir,
  processes: Processes,
  postmaster: number,
): Promise<OutsideView | null> {
  const status = await processes.status(postmaster);
  // PostgreSQL copies the label into pg_control before it renames it, so the label is looked for first.
  const hasLabel = await pathExists(data.file("backup_label"));
  const control = await data.control();
  if (status === null || !control) return null;

  const { controlState, segmentBytes, timeline, backupStartLsn } = control;
  // A primary may have thousands of processes, and none of these.
  const titles = controlState === "in production" ? [] : listTitles(data.path);
  const [receiver] = auxiliaryProcesses(titles, "walreceiver");
  const [startup] = auxiliaryProcesses(titles, "startup");

  // The titles end in "recovering SEGMENT", optionally followed by "waiting", and in "streaming LSN".
  const startupTitle = startup?.title ?? "";
  const [segment] = /\b[0-9A-F]{24}\b/.exec(startupTitle) ?? [];
  const startLsn = segment ? segmentOfName(segment, segmentBytes) * segmentBytes : null;
  const [, flushed = ""] = /streaming (\S+)$/.exec(receiver?.title ?? "") ?? [];
  return {
    state: serverStateOf(status, control),
    isInStandbyMode: controlState === "in archive recovery" && !hasLabel && backupStartLsn === 0,
    receiver: receiver ? { pid: receiver.pid, flushLsn: parseLsn(flushed) } : null,
    replaying: startLsn ? { startLsn, endLsn: startLsn + segmentBytes } : null,
    isReplayBlocked: startupTitle.endsWith(" waiting"),
    timeline,
  };
}

/** Interprets the status line of postmaster.pid, in which a hot standby is "ready" and only a warm one is "standby". */
function serverStateOf(status: string, { controlState }: ControlData): OutsideView["state"] {
  switch (status) {
    case "ready":
      return controlState === "in production" ? "primary" : "standby";
    case "standby":
      return "warm";
    case "stopping":
      return "stopping";
    default:
      return "starting";
  }
}
