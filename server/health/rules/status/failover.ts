/**
 * Health rules for the aftermath of a failover. They read the history, and report an event for one day.
 *
 * A history record describes one change of primary. Its times are when the old primary was lost (`lostAtMs`), when a
 * successor was authorized to promote (`grantedAtMs`), and when that began to accept clients (`openedAtMs`). The last
 * two are null if the change did not get that far.
 *
 * @module
 */
import type { NameOf } from "../../../../base/mod.ts";
import type { HistoryRecord } from "../../../../pg/cluster/mod.ts";
import { describeDamage, describeEpochEnd, describeLoss } from "../../../ha/history_messages.ts";
import { DAY_MS, type Facts, memberOf } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";

/** How long a past failover is reported, so that one in the night is still seen the next day. */
const FAILOVER_SHOWN_MS = DAY_MS;
const PLANNED_REASONS: readonly HistoryRecord["reason"][] = [
  "bootstrap",
  "switchover",
  "requested",
  "restart",
  "upgrade",
];
const SHOW_HISTORY = "pgraft ctl history";

export const FAILOVER_RULES: readonly Rule[] = [
  { check: "changes", cluster: checkSingleSurvivor },
  { check: "changes", cluster: checkRecentFailover },
  { check: "changes", cluster: checkDamage },
];

/** Chooses the one recent change of primary to report, if any was unplanned or may have lost commits. */
function findRecentFailover({ history, nowMs }: Facts): HistoryRecord | undefined {
  const recent = history.filter(({ grantedAtMs }) => grantedAtMs !== null && nowMs - grantedAtMs < FAILOVER_SHOWN_MS);

  // A later change that lost nothing must not hide one that may have.
  const lossy = recent.findLast(({ possibleLoss }) => possibleLoss);
  if (lossy) return lossy;

  const completed = recent.filter(({ openedAtMs }) => openedAtMs !== null);
  return completed.findLast(({ reason }) => !PLANNED_REASONS.includes(reason));
}

/**
 * Warns that a forced failover has left one database node. The warning expires with the failover's own finding. After
 * that the cluster is treated like any other with a single node, whose lack of redundancy the doctor reports.
 */
function* checkSingleSurvivor(facts: Facts): Drafts {
  const databaseNodes = facts.members.filter(({ kind }) => kind === "database");
  if (databaseNodes.length !== 1 || findRecentFailover(facts)?.kind !== "forced") return;

  yield {
    severity: "warning",
    code: "no_redundancy",
    title: "only one database node remains",
    text: "Replace each lost node: create a join token, then run pgraft init --join TOKEN --replace NAME on its host",
    command: "pgraft ctl token join",
  };
}

function* checkRecentFailover(facts: Facts): Drafts {
  const record = findRecentFailover(facts);
  if (!record) return;

  const { nameOf } = facts;
  const { from, to, possibleLoss, lostAtMs } = record;
  const finding = { code: "failover", command: SHOW_HISTORY, since_ms: lostAtMs } as const;
  const summary = summarizeFailover(record, facts);
  if (possibleLoss === null) {
    // During an outage, the notice would be mistaken for the present event.
    if (facts.service?.writable === false) return;
    yield {
      ...finding,
      severity: "notice",
      title: losslessTitle(record, nameOf),
      text: `${summary} No acknowledged commit was lost`,
    };
  } else {
    yield {
      ...finding,
      severity: "warning",
      title: `the failover to ${nameOf(to)} may have lost commits`,
      text: `${summary} The last commits of ${nameOf(from)} may be missing, because ${describeLoss(possibleLoss)}`,
    };
  }
}

function losslessTitle({ from, to, kind }: HistoryRecord, nameOf: NameOf): string {
  if (from !== to) return `there was a failover from ${nameOf(from)} to ${nameOf(to)}`;
  if (kind === "forced") return `the primary ${nameOf(to)} was forced to continue alone`;
  return `the primary ${nameOf(to)} was restarted after a failure`;
}

/** Describes the cause, the downtime, and whether the old primary or its replacement is streaming. */
function summarizeFailover({ from, detail, gapMs, kind }: HistoryRecord, facts: Facts): string {
  const parts = [`Cause at the time: ${describeEpochEnd(detail, facts.nameOf)}.`];

  // The recorded downtime of a forced failover may omit the time until the operator acted.
  if (gapMs !== null && kind !== "forced") {
    const seconds = Math.ceil(gapMs / 100) / 10; // Rounded up to a tenth.
    parts.push(`Writes paused for about ${seconds} s.`);
  }
  if (memberOf(facts, from)?.state === "streaming") parts.push(`${facts.nameOf(from)} is now a standby.`);
  return parts.join(" ");
}

/** Reports a former primary that came back with less WAL than it had already sent to its standbys. */
function* checkDamage({ history, nowMs, nameOf }: Facts): Drafts {
  const damaged = history.findLast(({ damage, lostAtMs }) => damage.length > 0 && nowMs - lostAtMs < FAILOVER_SHOWN_MS);
  if (damaged) {
    yield {
      severity: "warning",
      code: "lost_writes",
      title: "a disk has lost writes",
      text: `${describeDamage(damaged.damage, nameOf)}. The data directory is replaced with a new clone. ` +
        "Check the disk before relying on it again",
      command: SHOW_HISTORY,
      since_ms: damaged.lostAtMs,
    };
  }
}
