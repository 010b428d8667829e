/**
 * Formats the records of the failover history: why an epoch ended, why a node was chosen as primary, and what may have
 * been lost. It also formats the progress of a major upgrade. The replicated state stores only codes and values, so the
 * wording can change between versions.
 *
 * @module
 */
import { formatLsn, type NameOf } from "../../base/mod.ts";
import {
  type ArchiveComparison,
  type ArchiveFinding,
  comparePositions,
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
} from "../../pg/cluster/mod.ts";

/** Why a node was not chosen. Each phrase follows the node's name. */
const SHORTCOMINGS: Readonly<Record<Shortcoming, string>> = {
  not_target: "was not the requested target",
  just_failed: "failed recently",
  stopped: "is not running",
  unreachable: "is unreachable from some nodes",
  refuses_logins: "is rejecting logins",
  steps_down: "is stepping down",
  fewer_slots: "has fewer logical replication slots",
  replay_backlog: "has a large WAL replay backlog",
  lower_priority: "has a lower failover priority",
  other_zone: "is not in the preferred zone",
  not_former_primary: "was not the previous primary",
  further_away: "is farther from the old primary",
  higher_id: "is equally suitable but has a higher node ID",
  behind: "is behind",
  unheard: "is unreachable",
  remote: "is in another site",
  ineligible: "is a read replica, has the nofailover tag, is in maintenance or is being removed",
  unregistered: "has a data directory that is not registered yet",
  needs_recovery: "requires crash recovery first",
  no_candidate: "was not a candidate",
};

/** Formats a position: `LSN 0/3000060 (primary change 3)`. */
export function formatPosition({ epoch, lsn }: Position): string {
  return `LSN ${formatLsn(lsn)} (primary change ${epoch})`;
}

/** Formats a sync rule, which says who must confirm a commit. */
export function describeRule({ primary, standbys, required, epoch }: SyncRule, nameOf: NameOf): string {
  const names = standbys.map(({ id }) => id).toSorted((a, b) => a - b).map(nameOf).join(", ");
  const quorum = required === 0 ? "no standby" : `confirmation from ${required} of ${names || "its future standbys"}`;
  return `${nameOf(primary.id)} requires ${quorum} (primary change ${epoch})`;
}

/** Describes an agent that no longer reports. `isGone` means that it is known to be down, not merely silent. */
export function describeLostAgent(name: string, isGone: boolean): string {
  return `pgraft on ${name} is ${isGone ? "down" : "unreachable"}`;
}

/** Says why the primary of an epoch was replaced or restarted. */
export function describeEpochEnd(detail: EpochEndDetail, nameOf: NameOf): string {
  // Each of these is used only by the cases that have the field.
  const name = "member" in detail ? nameOf(detail.member) : "";
  const time = "ms" in detail ? `${Math.round(detail.ms)} ms` : "";
  switch (detail.kind) {
    case "no_database":
      return "Initial bootstrap of the cluster";
    case "failover_requested":
      return "An operator requested a failover";
    case "wal_mismatch":
      return "The WAL position of the node selected for promotion has changed";
    case "shut_down":
      return "PostgreSQL was shut down manually";
    case "stopped":
      return "PostgreSQL has stopped";
    case "error":
      return detail.text;
    case "switchover":
      return `A switchover to ${detail.target === null ? "the best standby" : nameOf(detail.target)} was requested`;
    case "stopping":
      return `${name} is being stopped`;
    case "data_gone":
      return `${name} no longer has the primary's data directory`;
    case "site_switch_stuck":
      return `The site switchover was aborted: too few standbys are streaming in the site of ${name}`;
    case "restart_requested":
      return `An operator requested a restart of ${name}`;
    case "started_again":
      return `${name} restarted after a clean shutdown`;
    case "lost_before_opening":
      return `${describeLostAgent(name, detail.isGone)}, and its promotion did not complete`;
    case "wal_stopped":
      return `${describeLostAgent(name, detail.isGone)}, and the standbys stopped receiving WAL`;
    case "agent_absent":
      return `pgraft on ${name} did not respond for at least ${time}`;
    case "hung":
      return `PostgreSQL on ${name} (${detail.address}) did not respond to pgraft or to the standbys for ${time}`;
    case "unreached":
      return `The standbys could not reach PostgreSQL on ${name} (${detail.address}) for ${time}`;
    case "open_failed":
      return `${name} could not start accepting connections: ${detail.text}`;
    case "standstill":
      return `The promotion of ${name} made no progress for ${time}: ${detail.server}`;
    case "majority_lost":
      return `The quorum was lost, and the cluster was recovered from ${detail.site ? `site ${detail.site}` : name}`;
    case "upgrade":
      return `Major upgrade from PostgreSQL ${detail.oldMajor} to ${detail.newMajor}`;
    case "rollback":
      return describeRollback(detail.oldMajor, detail.newMajor);
    case "upgrade_failed":
      return `A major upgrade was aborted. ${describeUpgradeFailure(detail.why, nameOf)}`;
  }
}

/** Says why a node was chosen as primary, and the others were not. Empty until one is chosen. */
export function describeWinner(why: WinnerReason | null | undefined, nameOf: NameOf): string {
  switch (why?.kind) {
    case undefined:
      return "";
    case "created":
      return "The node bootstrapped the database";
    case "adopted":
      return "The node's existing database was adopted";
    case "highest":
    case "named": {
      const { kind, winner, others, archive } = why;
      const isAnyAhead = others.some(({ position }) => comparePositions(position, winner.position) > 0);
      const mostRecent = isAnyAhead ? "has the most recent WAL of the candidates" : "has the most recent WAL";
      const reason = kind === "highest" ? mostRecent : "was selected by an operator";
      // LSNs of one epoch are directly comparable, so the epoch is shown only if they differ in it.
      const isOneEpoch = others.every(({ position }) => position.epoch === winner.position.epoch);
      const format = isOneEpoch ? ({ lsn }: Position) => `LSN ${formatLsn(lsn)}` : formatPosition;
      const losers = others.map(({ id, position, lacks }) =>
        `${nameOf(id)}, at ${format(position)}, ${SHORTCOMINGS[lacks]}`
      );
      const rest = losers.join("; ") || "no other node reported its final WAL position";
      const comparison = archive ? `. ${describeArchive(archive, nameOf)}` : "";
      return `${nameOf(winner.id)} ${reason}, at ${format(winner.position)}; ${rest}${comparison}`;
    }
  }
}

/** Returns the clause that completes the sentence "Commits may be missing, because ...". */
export function describeLoss(loss: PossibleLoss): string {
  switch (loss.kind) {
    case "rollback":
      return "a major upgrade was rolled back";
    case "lost_alone":
      return "the primary's disk lost WAL while there was no synchronous standby";
    case "forced":
      return "the failover was forced";
    case "below_flushed":
      return `the failover was forced at ${formatPosition(loss.position)}, ` +
        `although standbys had flushed WAL up to ${formatPosition(loss.flushed)}`;
  }
}

/** Describes the nodes whose disks have lost WAL that they had already sent, in one sentence each. */
export function describeDamage(damage: readonly Damage[], nameOf: NameOf): string {
  return damage.map(({ id, position, sent }) =>
    `The disk of ${nameOf(id)} has lost WAL: its WAL ends at ${formatPosition(position)}, ` +
    `but standbys had received WAL up to ${formatPosition(sent)}`
  ).join(". ");
}

/** Says how the WAL archive compares with the surviving nodes in a forced failover, and what the operator can do. */
export function describeArchive({ comparison, successor, outcome }: ArchiveFinding, nameOf: NameOf): string {
  const consequence = describeArchiveOutcome(outcome, comparison);
  const later = successor &&
    `The cluster, or a copy of it, has continued in archive ${successor}, ` +
      "whose commits are missing from the surviving nodes";
  return [describeComparison(comparison, nameOf), later, consequence].filter(Boolean).join(". ");
}

function describeArchiveOutcome(outcome: ArchiveFinding["outcome"], comparison: ArchiveComparison): string | null {
  switch (outcome) {
    case "passed":
      return null;
    case "skipped":
      return "With --skip-archive, the cluster continues without those commits";
    case "refused": {
      const remedy = comparison.kind === "unreadable"
        ? "Restore access to the backup repository and try again"
        : "To keep those commits, create a new cluster from the WAL archive with pgraft restore. " +
          "Run it with --dry-run first to check that they can be restored";
      return `${remedy}. To continue without them, add --skip-archive`;
    }
  }
}

function describeComparison(comparison: ArchiveComparison, nameOf: NameOf): string {
  const reach = "endLsn" in comparison
    ? `The WAL archive contains commits up to ${new Date(comparison.atMs).toISOString()} (LSN ` +
      `${formatLsn(comparison.endLsn)})`
    : "";
  switch (comparison.kind) {
    case "empty":
      return "The WAL archive is empty";
    case "unreadable":
      return "The WAL archive may contain commits that are missing from the surviving nodes, " +
        `but could not be read (${comparison.text})`;
    case "history_lost":
      return `The WAL archive contains timeline ${comparison.timeline}, ` +
        "but the history file of that timeline is missing";
    case "unknown_timeline":
      return `${reach}, on a timeline unknown to the surviving nodes`;
    case "held":
      return `${reach}, all of which are on ${nameOf(comparison.survivor.id)}`;
    case "ahead": {
      const { id, position } = comparison.survivor;
      return `${reach}, and is ahead of ${nameOf(id)}, whose WAL ends at ${formatPosition(position)}`;
    }
    case "no_survivor":
      return `${reach}, and no node has valid data`;
  }
}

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
function describeRollback(oldMajor: number, newMajor: number | null): string {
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
