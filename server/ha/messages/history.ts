/**
 * Formats the records of the failover history: why an epoch ended, why a node was chosen as primary, and what may have
 * been lost. The replicated state stores only codes and values, so the wording can change between versions.
 *
 * An epoch is the tenure of one primary. To end it, the nodes "seal": they stop confirming its commits and report
 * where their WAL ends. The leader then commits a "grant", which names the "winner" as the next primary, and that node
 * "opens" to clients. A "copy" is a node's data directory.
 *
 * @module
 */
import { formatLsn, type NameOf } from "../../../base/mod.ts";
import type {
  ArchiveComparison,
  ArchiveFinding,
  Damage,
  EpochEndDetail,
  Position,
  PossibleLoss,
  Shortcoming,
  SyncRule,
  WinnerReason,
} from "../../../pg/cluster/mod.ts";
import { describeRollback, describeUpgradeFailure } from "./upgrade.ts";

/** Why a node was not chosen. Each phrase follows the node's name. */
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

/** Formats a sync rule, which says who must confirm a commit: `db1 needs 1 of db2, db3 (epoch 3)`. */
export function describeRule({ primary, standbys, required, epoch }: SyncRule, nameOf: NameOf): string {
  const names = standbys.map(({ id }) => id).toSorted((a, b) => a - b).map(nameOf).join(", ");
  const quorum = required === 0 ? "nobody" : `${required} of ${names || "nobody yet"}`;
  return `${nameOf(primary.id)} needs ${quorum} (epoch ${epoch})`;
}

/** Describes an agent that no longer reports. `isGone` means that it is known to be down, not merely silent. */
export function describeLostAgent(name: string, isGone: boolean): string {
  return `The agent of ${name} is ${isGone ? "gone" : "silent"}`;
}

/** Says why the primary of an epoch was replaced or restarted. */
export function describeEpochEnd(detail: EpochEndDetail, nameOf: NameOf): string {
  // Each of these is used only by the cases that have the field.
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
      return `${describeLostAgent(name, detail.isGone)} before it had opened`;
    case "wal_stopped":
      return `${describeLostAgent(name, detail.isGone)} and its write-ahead log has stopped`;
    case "agent_absent":
      return `The agent of ${name} had not answered for at least ${time}`;
    case "hung":
      return `Neither its agent nor the standbys have had an answer from PostgreSQL ` +
        `on ${name} (${detail.address}) for ${time}`;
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

/** Says why a node was chosen as primary, and the others were not. Empty until one is chosen. */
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
      const reason = kind === "highest" ? "has the highest position" : "was named by an operator";
      const losers = others.map(({ id, position, lacks }) =>
        `${nameOf(id)}, at ${formatPosition(position)}, ${SHORTCOMINGS[lacks]}`
      );
      const rest = losers.join("; ") || "nobody else is sealed";
      const comparison = archive ? `. ${describeArchive(archive, nameOf)}` : "";
      return `${nameOf(winner.id)} ${reason}, ${formatPosition(winner.position)}; ${rest}${comparison}`;
    }
  }
}

/** Returns the clause that completes the sentence "Commits may be missing, because ...". */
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

/** Describes the nodes whose disks have lost WAL that they had already sent, in one sentence each. */
export function describeDamage(damage: readonly Damage[], nameOf: NameOf): string {
  return damage.map(({ id, position, sent }) =>
    `The disk of ${nameOf(id)} has lost WAL: it ends at ${formatPosition(position)}, ` +
    `but standbys had received it up to ${formatPosition(sent)}`
  ).join(". ");
}

/** Says how the WAL archive compares with the surviving nodes in a forced failover, and what the operator can do. */
export function describeArchive({ comparison, successor, outcome }: ArchiveFinding, nameOf: NameOf): string {
  const consequence = describeArchiveOutcome(outcome, comparison);
  const later = successor &&
    `The cluster, or a copy of it, has continued in archive ${successor}, whose commits are missing here`;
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
        ? "Make the target reachable and try again"
        : "To keep those commits, create a new cluster from the archive with pgraft restore. " +
          "Check first with its --dry-run that a backup reaches them";
      return `${remedy}. To continue without them, add --skip-archive`;
    }
  }
}

function describeComparison(comparison: ArchiveComparison, nameOf: NameOf): string {
  const reach = "endLsn" in comparison
    ? `The archive has the commits up to ${new Date(comparison.atMs).toISOString()} (${formatLsn(comparison.endLsn)})`
    : "";
  switch (comparison.kind) {
    case "empty":
      return "The archive has no WAL";
    case "unreadable":
      return `The archive may have commits that are missing here, but it can't be read (${comparison.text})`;
    case "history_lost":
      return `The archive has WAL of timeline ${comparison.timeline}, but has lost that timeline's history`;
    case "unknown_timeline":
      return `${reach}, on a timeline that the surviving nodes do not know`;
    case "held":
      return `${reach}, and nothing that ${nameOf(comparison.survivor.id)} lacks`;
    case "ahead": {
      const { id, position } = comparison.survivor;
      return `${reach}, and is ahead of ${nameOf(id)}, which ends at ${formatPosition(position)}`;
    }
    case "no_survivor":
      return `${reach}, and no node has valid data`;
  }
}
