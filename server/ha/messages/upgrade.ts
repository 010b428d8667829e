/**
 * Formats the progress and the failures of a major upgrade, which the replicated state stores as codes and values.
 *
 * An upgrade begins with a rehearsal, which changes nothing. The routers then pause the client sessions while the
 * primary runs pg_upgrade and the standbys link their files. Once the upgrade is committed, the new version accepts
 * clients, the statistics are rebuilt, and finally the old files are removed.
 *
 * @module
 */
import type { NameOf } from "../../../base/mod.ts";
import { MAX_ANALYSES, type Upgrade, type UpgradeEvent, type UpgradeFailure } from "../../../pg/cluster/mod.ts";

/** Shown once every attempt to run ANALYZE after the upgrade has failed. */
export const ANALYSIS_ADVICE = "The planner's statistics are incomplete, so queries may be slow. " +
  "Mend the cause, and run vacuumdb --all --analyze-only";

type UpgradeFacts = Pick<Upgrade, "primary" | "formerMajor" | "to" | "steps">;

/** Describes one step of an upgrade, in a sentence without a final period. */
export function describeUpgradeEvent(event: UpgradeEvent, upgrade: UpgradeFacts, nameOf: NameOf): string {
  const { primary, formerMajor, to } = upgrade;
  switch (event.kind) {
    case "preparing":
      return "The members check the new programs, and the primary rehearses";
    case "rehearsed":
      return "The rehearsal has passed, and nothing was changed";
    case "holding":
      return "The rehearsal has passed, and the primary makes a checkpoint";
    case "paused":
      return "The routers hold the sessions";
    case "stopped":
      return `${nameOf(primary.id)} has stopped, and runs pg_upgrade`;
    case "linked":
      return event.member === primary.id
        ? "pg_upgrade has finished"
        : `${nameOf(event.member)} has replayed all, and has linked its files`;
    case "left_out":
      return `${nameOf(event.member)} will be cloned: ${event.text}`;
    case "committed":
      return event.kept
        ? `The upgrade is committed; ${nameOf(event.kept.id)} stays on PostgreSQL ${formerMajor} for now`
        : "The upgrade is committed";
    case "open":
      return `PostgreSQL ${to.major} takes clients`;
    case "released":
      return `${nameOf(event.member)} goes over to PostgreSQL ${to.major}`;
    case "analyzed":
      return "The planner's statistics are complete";
    case "analysis_failed":
      return `Try ${event.count} of ${MAX_ANALYSES} at the planner's statistics has failed: ${event.text}`;
    case "finished":
      return "The members remove the old files";
    case "rolled_back":
      return describeRollback(formerMajor, to.major);
    case "failed":
      return describeUpgradeFailure(event.why, nameOf);
  }
}

/** Describes the latest step of an upgrade; empty if there is none. */
export function describeLastEvent(upgrade: UpgradeFacts | undefined, nameOf: NameOf): string {
  const last = upgrade?.steps.at(-1);
  return upgrade && last ? describeUpgradeEvent(last.event, upgrade, nameOf) : "";
}

/** Describes a return to the old version. The upgrade's steps and the failover history share this text. */
export function describeRollback(oldMajor: number, newMajor: number | null): string {
  return `An operator went back to PostgreSQL ${oldMajor}, and gave up all commits made on ${newMajor}`;
}

/** Says why an upgrade was abandoned, with the remedy if there is one. */
export function describeUpgradeFailure(why: UpgradeFailure, nameOf: NameOf): string {
  const name = "member" in why ? nameOf(why.member) : "";
  switch (why.kind) {
    case "cancelled":
      return "An operator has cancelled it";
    case "not_ready":
      return "The primary's checkpoint, or a standby, was not ready in time";
    case "primary_changes":
      return "The primary is being changed";
    case "too_few_standbys":
      return "Too few standbys are left that can take the new version without a clone";
    case "member_lost":
      return `${name} does not answer: start it, and try again`;
    case "primary_lost":
      return `${name}, the primary, was lost during the pause`;
    case "checksums_on":
    case "checksums_off":
      return `Data checksums are ${why.kind === "checksums_on" ? "on" : "off"} on ${name}, ` +
        "and not on another member: make them equal with pg_checksums or a clone";
    case "error":
      return `On ${name}: ${why.text}`;
    case "other_major":
      return `${name} finds PostgreSQL ${why.major} in that directory, and another member ${why.expected}`;
    case "pause_too_long":
      return `By the rehearsal, clients would wait about ${Math.ceil(why.expectedMs / 1000)} s, ` +
        `and the limit is ${why.limitMs / 1000} s: allow more with --max-pause`;
    case "pause_over":
      return `The pause has reached its limit of ${why.limitMs / 1000} s: allow more with --max-pause`;
  }
}

/** Lists what the operator should know or do after an upgrade. */
export function upgradeNotes({ notes, failedAnalyses, failedRemovals = {} }: Upgrade, nameOf: NameOf): string[] {
  const lines = [...notes];
  if (failedAnalyses >= MAX_ANALYSES) lines.push(ANALYSIS_ADVICE);
  for (const [id, why] of Object.entries(failedRemovals)) {
    const name = nameOf(Number(id));
    lines.push(`${name} can't remove what the upgrade has left: ${why}. Mend that, and restart pgraft there`);
  }
  return lines;
}
