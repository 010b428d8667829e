/**
 * The lines with which a restore tells the operator what it has restored.
 *
 * @module
 */
import { formatLsn } from "../../../base/mod.ts";
import type { RestorePlan } from "../../../pg/backup/archive/mod.ts";
import type { RecoveredState } from "../../../pg/backup/postgres/mod.ts";

/** A line in the summary of a restore. A dry run shows only the warnings. */
export interface RestoreNote {
  readonly level: "info" | "warning";
  readonly text: string;
}

export function infoNote(text: string): RestoreNote {
  return { level: "info", text };
}

export function warningNote(text: string): RestoreNote {
  return { level: "warning", text };
}

export function formatNote({ level, text }: RestoreNote): string {
  return level === "warning" ? `Warning: ${text}` : text;
}

/** Describes the state that a recovery has reached. */
export function describeState(
  { lsn, atMs }: RecoveredState,
  { backup, stretch, stop, mayEndEarly }: RestorePlan,
): string {
  if (atMs !== null) return `Restored to ${formatLsn(lsn)}, with the last commit at ${new Date(atMs).toISOString()}`;

  // No commit was replayed. An LSN or an early end has no time, so only the backup's start is certain in those cases.
  let reachedMs = 0;
  if (!mayEndEarly && stop.kind === "latest") reachedMs = stretch.atMs;
  if (!mayEndEarly && stop.kind === "time") reachedMs = Math.min(stretch.atMs, stop.atMs);
  const upTo = new Date(Math.max(backup.startedAtMs, reachedMs)).toISOString();
  return `Restored to ${formatLsn(lsn)}, with all commits up to ${upTo}`;
}
