/**
 * The reasons of the history and of a major upgrade in words.
 *
 * @module
 */
import { formatLsn, type NameOf } from "../../../base/mod.ts";
import {
  type ArchiveComparison,
  type ArchiveFinding,
  type Damage,
  type EpochEndDetail,
  MAX_ANALYSES,
  type Position,
  type PossibleLoss,
  type Shortcoming,
  type SyncRule,
  type Upgrade,
  type UpgradeEvent,
  type UpgradeFailure,
  type WinnerReason,
} from "../../../pg/cluster/mod.ts";

export const ANALYSIS_ADVICE =
  "The planner's statistics are incomplete, so queries may be slow. Mend the cause, and run vacuumdb --all --analyze-only";

const SHORTCOMINGS: Readonly<Record<Shortcoming, string>> = {
  not_target: "was not the one asked for",
  just_failed: "has just failed",
  stopped: "does not run",
  unreachable: "can't be reached by all",
  refuses_logins: "refuses logins",
  steps_down: "is stepping down",
  fewer_slots: "has fewer logical slots",
  replay_backlog: "has much WAL to replay",
  lower_priority: "has a lower priority",
  other_zone: "is not in the preferred zone",
  not_former_primary: "was not the primary",
  further_away: "is further from the old primary",
  higher_id: "is as good, and has a higher ID",
  behind: "is behind",
  unheard: "does not answer",
  remote: "is in another site",
  ineligible: "has the tag nofailover, is in maintenance or is leaving",
  unregistered: "has a copy that is not registered yet",
  needs_recovery: "needs a recovery first",
  no_candidate: "was no candidate",
};

/** Formats a position: `epoch 3, 0/3000060`. */
export function formatPosition({ epoch, lsn }: Position): string {
  return `epoch ${epoch}, ${formatLsn(lsn)}`;
}

/** Formats a sync rule: `db1 needs 1 of db2, db3`. */
export function describeRule({ primary, standbys, required, epoch }: SyncRule, nameOf: NameOf): string {
  const names = standbys.map(({ id }) => id).toSorted((a, b) => a - b).map(nameOf).join(", ");
  const of = required === 0 ? "nobody" : `${required} of ${names || "nobody yet"}`;
  return `${nameOf(primary.id)} needs ${of} (epoch ${epoch})`;
}

export function describeUnheard(name: string, isGone: boolean): string {
  return `The agent of ${name} is ${isGone ? "gone" : "silent"}`;
}

export function describeEpochEnd(detail: EpochEndDetail, nameOf: NameOf): string {
  const name = "member" in detail ? nameOf(detail.member) : "";
  const time = "ms" in detail ? `${Math.round(detail.ms)} ms` : "";
  switch (detail.kind) {
    case "no_database":
      return "The cluster has no database yet";
    case "failover_requested":
      return "An operator asked for a failover";
    case "wal_mismatch":
      return "The winner's WAL position no longer matches the grant";
    case "shut_down":
      return "PostgreSQL was shut down by hand";
    case "stopped":
      return "PostgreSQL has stopped";
    case "error":
      return detail.text;
    case "switchover":
      return `A switchover to ${detail.target === null ? "the best standby" : nameOf(detail.target)} was asked for`;
    case "stopping":
      return `${name} is being stopped`;
    case "data_gone":
      return `${name} no longer has the primary's data directory`;
    case "site_switch_stuck":
      return `Too few standbys in the site of ${name} stream, so the switch of site is given up`;
    case "restart_requested":
      return `An operator asked for a restart of ${name}`;
    case "started_again":
      return `${name} has started again after a clean shutdown`;
    case "lost_before_opening":
      return `${describeUnheard(name, detail.isGone)} before it had opened`;
    case "wal_stopped":
      return `${describeUnheard(name, detail.isGone)} and its write-ahead log has stopped`;
    case "agent_absent":
      return `The agent of ${name} had not answered for at least ${time}`;
    case "hung":
      return `Neither its agent nor the standbys have had an answer from PostgreSQL on ${name} (${detail.address}) for ${time}`;
    case "unreached":
      return `The standbys have not reached PostgreSQL on ${name} (${detail.address}) for ${time}`;
    case "open_failed":
      return `${name} can't open: ${detail.text}`;
    case "standstill":
      return `The takeover of ${name} has stood still for ${time}: ${detail.server}`;
    case "majority_lost":
      return `The majority was lost, and ${detail.site ? `site ${detail.site}` : name} goes on without it`;
    case "upgrade":
      return `PostgreSQL is upgraded from ${detail.oldMajor} to ${detail.newMajor}`;
    case "rollback":
      return describeRollback(detail.oldMajor, detail.newMajor);
    case "upgrade_failed":
      return `A major upgrade was given up. ${describeUpgradeFailure(detail.why, nameOf)}`;
  }
}

/** Empty until there is a winner. */
export function describeWinner(why: WinnerReason | null | undefined, nameOf: NameOf): string {
  switch (why?.kind) {
    case undefined:
      return "";
    case "created":
      return "It has made the database";
    case "adopted":
      return "It has the database that is adopted";
    case "highest":
    case "named": {
      const { kind, winner, others, archive } = why;
      const what = kind === "highest" ? "has the highest position" : "was named by an operator";
      const rest =
        others.map(({ id, position, lacks }) => `${nameOf(id)}, at ${formatPosition(position)}, ${SHORTCOMINGS[lacks]}`)
          .join("; ") || "nobody else is sealed";
      const comparison = archive ? `. ${describeArchive(archive, nameOf)}` : "";
      return `${nameOf(winner.id)} ${what}, ${formatPosition(winner.position)}; ${rest}${comparison}`;
    }
  }
}

/** Continues "Commits may be missing, because". */
export function describeLoss(loss: PossibleLoss): string {
  switch (loss.kind) {
    case "rollback":
      return "a major upgrade was rolled back";
    case "lost_alone":
      return "its disk lost WAL while commits waited for no standby";
    case "forced":
      return "it was forced";
    case "below_flushed":
      return `it was forced at ${formatPosition(loss.position)}, ` +
        `although standbys had flushed WAL up to ${formatPosition(loss.flushed)}`;
  }
}

export function describeDamage(damage: readonly Damage[], nameOf: NameOf): string {
  return damage.map(({ id, position, sent }) =>
    `The disk of ${nameOf(id)} has lost WAL: it ends at ${formatPosition(position)}, ` +
    `but standbys had received it up to ${formatPosition(sent)}`
  ).join(". ");
}

export function describeArchive({ comparison, successor, outcome }: ArchiveFinding, nameOf: NameOf): string {
  const way = comparison.kind === "unreadable"
    ? "Make the target reachable and try again"
    : "To keep those commits, create a new cluster from the archive with pgraft restore. Check first with its --dry-run that a backup reaches them";
  const consequence = {
    passed: "",
    skipped: "With --skip-archive, the cluster continues without those commits",
    refused: `${way}. To continue without them, add --skip-archive`,
  }[outcome];
  const later = successor &&
    `The cluster, or a copy of it, has continued in archive ${successor}, whose commits are missing here`;
  return [describeComparison(comparison, nameOf), later, consequence].filter(Boolean).join(". ");
}

function describeComparison(found: ArchiveComparison, nameOf: NameOf): string {
  const reach = "endLsn" in found
    ? `The archive has the commits up to ${new Date(found.atMs).toISOString()} (${formatLsn(found.endLsn)})`
    : "";
  switch (found.kind) {
    case "empty":
      return "The archive has no WAL";
    case "unreadable":
      return `The archive may have commits that are missing here, but it can't be read (${found.text})`;
    case "history_lost":
      return `The archive has WAL of timeline ${found.timeline}, but has lost that timeline's history`;
    case "unknown_timeline":
      return `${reach}, on a timeline that the surviving nodes do not know`;
    case "held":
      return `${reach}, and nothing that ${nameOf(found.survivor.id)} lacks`;
    case "ahead": {
      const { id, position } = found.survivor;
      return `${reach}, and is ahead of ${nameOf(id)}, which ends at ${formatPosition(position)}`;
    }
    case "no_survivor":
      return `${reach}, and no node has valid data`;
  }
}

type UpgradeFacts = Pick<Upgrade, "primary" | "formerMajor" | "to" | "steps">;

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

/** Where an upgrade stands. */
export function describeLastEvent(upgrade: UpgradeFacts | undefined, nameOf: NameOf): string {
  const last = upgrade?.steps.at(-1);
  return upgrade && last ? describeUpgradeEvent(last.event, upgrade, nameOf) : "";
}

function describeRollback(oldMajor: number, newMajor: number | null): string {
  return `An operator went back to PostgreSQL ${oldMajor}, and gave up all commits made on ${newMajor}`;
}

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

/** What the operator should know or do. */
export function upgradeNotes({ notes, failedAnalyses, failedRemovals = {} }: Upgrade, nameOf: NameOf): string[] {
  return [
    ...notes,
    ...failedAnalyses >= MAX_ANALYSES ? [ANALYSIS_ADVICE] : [],
    ...Object.entries(failedRemovals).map(([id, why]) =>
      `${nameOf(Number(id))} can't remove what the upgrade has left: ${why}. Mend that, and restart pgraft there`
    ),
  ];
}
