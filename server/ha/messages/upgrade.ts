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
export const ANALYSIS_ADVICE =
  "Planner statistics are incomplete, so queries may be slow. Fix the cause, then run vacuumdb --all --analyze-only";

type UpgradeFacts = Pick<Upgrade, "primary" | "formerMajor" | "to" | "steps">;

/** Describes one step of an upgrade, in a sentence without a final period. */
export function describeUpgradeEvent(event: UpgradeEvent, upgrade: UpgradeFacts, nameOf: NameOf): string {
  const { primary, formerMajor, to } = upgrade;
  switch (event.kind) {
    case "preparing":
      return "Checking the new binaries on each node and running a trial upgrade on the primary";
    case "rehearsed":
      return "The trial upgrade succeeded; nothing was changed";
    case "holding":
      return "The trial upgrade succeeded; running a checkpoint on the primary";
    case "paused":
      return "The routers have paused client sessions";
    case "stopped":
      return `${nameOf(primary.id)} has stopped PostgreSQL and is running pg_upgrade`;
    case "linked":
      return event.member === primary.id
        ? "pg_upgrade has finished"
        : `${nameOf(event.member)} has replayed all WAL and linked its data files`;
    case "left_out":
      return `${nameOf(event.member)} will be cloned: ${event.text}`;
    case "committed":
      return event.kept
        ? `The upgrade is committed; ${nameOf(event.kept.id)} stays on PostgreSQL ${formerMajor} to allow a rollback`
        : "The upgrade is committed";
    case "open":
      return `PostgreSQL ${to.major} is accepting connections`;
    case "released":
      return `${nameOf(event.member)} is switching to PostgreSQL ${to.major}`;
    case "analyzed":
      return "Planner statistics are complete";
    case "analysis_failed":
      return `ANALYZE failed (attempt ${event.count} of ${MAX_ANALYSES}): ${event.text}`;
    case "finished":
      return "Removing the old version's files from all nodes";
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
  return `An operator rolled back to PostgreSQL ${oldMajor}, discarding all commits made on PostgreSQL ${newMajor}`;
}

/** Says why an upgrade was abandoned, with the remedy if there is one. */
export function describeUpgradeFailure(why: UpgradeFailure, nameOf: NameOf): string {
  const name = "member" in why ? nameOf(why.member) : "";
  switch (why.kind) {
    case "cancelled":
      return "An operator canceled the upgrade";
    case "not_ready":
      return "Timed out waiting for the primary to finish its checkpoint or for a standby to catch up";
    case "primary_changes":
      return "A primary change is in progress";
    case "too_few_standbys":
      return "Too few standbys can be upgraded in place to keep synchronous replication and any requested rollback";
    case "member_lost":
      return `${name} is unreachable: start the node and try again`;
    case "primary_lost":
      return `The primary ${name} became unavailable while sessions were paused`;
    case "checksums_on":
    case "checksums_off":
      return `Data checksums are ${why.kind === "checksums_on" ? "on" : "off"} on ${name}, but not on all nodes: ` +
        "make the nodes match with pg_checksums or by cloning";
    case "error":
      return `On ${name}: ${why.text}`;
    case "other_major":
      return `The new binaries are PostgreSQL ${why.major} on ${name}, but PostgreSQL ${why.expected} on another node`;
    case "pause_too_long":
      return `Based on the trial upgrade, clients would wait about ${Math.ceil(why.expectedMs / 1000)} s, ` +
        `but the limit is ${why.limitMs / 1000} s: increase --max-pause`;
    case "pause_over":
      return `Sessions were paused for the maximum of ${why.limitMs / 1000} s: increase --max-pause`;
  }
}

/** Lists what the operator should know or do after an upgrade. */
export function upgradeNotes({ notes, failedAnalyses, failedRemovals = {} }: Upgrade, nameOf: NameOf): string[] {
  const lines = [...notes];
  if (failedAnalyses >= MAX_ANALYSES) lines.push(ANALYSIS_ADVICE);
  for (const [id, why] of Object.entries(failedRemovals)) {
    const name = nameOf(Number(id));
    lines.push(
      `${name} could not remove the files left by the upgrade: ${why}. Fix the cause, then restart pgraft on that node`,
    );
  }
  return lines;
}
