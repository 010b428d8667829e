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
  /** `warm` is a standby with `hot_standby` off. Only `standby` and `primary` accept sessions. */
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
  // Skip the scan on a primary: it may have thousands of processes, but no walreceiver or startup process.
  const titles = controlState === "in production" ? [] : listTitles(data.path);
  const [receiver] = auxiliaryProcesses(titles, "walreceiver");
  const [startup] = auxiliaryProcesses(titles, "startup");

  const isRestoringBackup = hasLabel || backupStartLsn !== 0;
  const startupTitle = startup?.title ?? "";
  return {
    state: serverStateOf(status, control),
    isInStandbyMode: controlState === "in archive recovery" && !isRestoringBackup,
    receiver: receiver ? { pid: receiver.pid, flushLsn: streamedLsn(receiver.title) } : null,
    replaying: replayedSegment(startupTitle, segmentBytes),
    isReplayBlocked: startupTitle.endsWith(" waiting"),
    timeline,
  };
}

/** Parses a title such as "walreceiver streaming 0/3000148"; null if the walreceiver does not stream. */
function streamedLsn(title: string): Lsn | null {
  const lsn = /streaming (\S+)$/.exec(title)?.[1];
  return lsn === undefined ? null : parseLsn(lsn);
}

/** Parses a title such as "startup recovering 000000010000000000000003", which may be followed by "waiting". */
function replayedSegment(title: string, segmentBytes: number): OutsideView["replaying"] {
  const name = /\b[0-9A-F]{24}\b/.exec(title)?.[0];
  if (name === undefined) return null;
  const startLsn = segmentOfName(name, segmentBytes) * segmentBytes;
  return startLsn > 0 ? { startLsn, endLsn: startLsn + segmentBytes } : null;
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
