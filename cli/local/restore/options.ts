/**
 * The options that all restore commands share, and the syntax of a recovery target.
 *
 * @module
 */
import { parseDurationMs, parseLsn, parseTimestamp, type ValueType } from "../../../base/mod.ts";
import type { RestoreOptions } from "../../../server/backup/restore/preparation.ts";
import { timeOfDay } from "../../ctl/cluster/start_time.ts";
import { CONFIRM_OPTIONS } from "../../ctl/options.ts";
import { flagOption, valueOption } from "../../framework/options.ts";
import { textType, valueType, wholeNumberType } from "../../framework/value_types.ts";

/** The options that select an archive and a backup, and relax their checks. */
export const RESTORE_OPTIONS = {
  archive: valueOption(textType("ID"), "Archive to use if the repository contains more than one"),
  from: valueOption(textType("BACKUP"), "Base backup to start from, for example if a newer one is corrupted"),
  timeline: valueOption(wholeNumberType("N", 1), "Recover along this timeline, even though a failover abandoned it"),
  allowShort: flagOption("With the recovery target latest: stop at missing or corrupted WAL instead of failing"),
  oldKeys: flagOption(
    "Accept files authenticated with a rotated backup key; anyone who had that key could have forged them",
  ),
  unverified: flagOption(
    "Read an unencrypted archive without its key; " +
      "anyone with write access to the archive could then run code on this host",
  ),
  dryRun: CONFIRM_OPTIONS.dryRun,
};

/** Resolves to the restore target, given the current time. */
export type RecoveryTarget = (now: Date) => RestoreOptions["to"];

/** The point up to which WAL is replayed. */
export const RECOVERY_TARGET_TYPE: ValueType<RecoveryTarget> = valueType(
  "WHEN",
  'a time such as 14:05:30, "10min ago" or 2027-01-31T14:05:30Z, an LSN, the name of a backup or restore point, or latest',
  parseRecoveryTarget,
);

const TIME_OF_DAY_PATTERN = /^([01]?\d|2[0-3])(:[0-5]\d){1,2}$/;
/** A duration with a unit, as in `10min ago`. */
const TIME_AGO_PATTERN = /^(.*[a-z]) ago$/;
/** Text that begins like a date or a time of day, or ends like a relative time. */
const RESEMBLES_TIME = /^\d{4}-\d|^\d+:| ago$/;

/** Tries each syntax in turn. A name comes last, because almost any text is a valid name. */
function parseRecoveryTarget(text: string): RecoveryTarget | null {
  if (text === "latest") return () => ({ kind: "latest" });

  const lsn = parseLsn(text);
  if (lsn !== null) return () => ({ kind: "lsn", lsn });

  const atMs = parseTimestamp(text);
  if (atMs !== null) return () => ({ kind: "time", atMs });

  const duration = TIME_AGO_PATTERN.exec(text)?.[1];
  const agoMs = duration === undefined ? null : parseDurationMs(duration, { unit: "s" });
  if (agoMs !== null) return (now) => ({ kind: "time", atMs: now.getTime() - agoMs });
  if (TIME_OF_DAY_PATTERN.test(text)) {
    return (now) => ({ kind: "time", atMs: timeOfDay(now, text, "previous") });
  }

  // Reject a mistyped time, which would otherwise be taken for a name and searched for in all WAL.
  if (text === "" || RESEMBLES_TIME.test(text)) return null;
  return () => ({ kind: "name", name: text });
}
