/**
 * Health rules for running and recent operations: backups, failovers, scheduled jobs and major upgrades.
 *
 * @module
 */
import type { HistoryRecord } from "../../../../pg/cluster/mod.ts";
import { describeDamage, describeEpochEnd, describeLoss } from "../../../ha/messages/history.ts";
import { ANALYSIS_ADVICE, describeLastEvent } from "../../../ha/messages/upgrade.ts";
import { FINISH_UPGRADE } from "../commands.ts";
import { DAY_MS, type Facts, memberOf } from "../facts.ts";
import { type Draft, type Drafts, type Rule, WRITES_STOP } from "../rule.ts";

/** How long a past failover is reported, so that one in the night is still seen the next day. */
const FAILOVER_SHOWN_MS = DAY_MS;
const PLANNED_REASONS = ["bootstrap", "switchover", "requested", "restart", "upgrade"];
const HISTORY = "pgraft ctl history";

const BACKUP_LIST = "pgraft ctl backup list";

export const OPERATION_RULES: readonly Rule[] = [
  { check: "backups", cluster: checkBackups },
  { check: "changes", cluster: checkRecentFailover },
  { check: "changes", cluster: checkDamage },
  { check: "changes", cluster: checkJobs },
  { check: "changes", cluster: checkUpgrade },
];

function* checkBackups(facts: Facts): Drafts {
  const { backupProblems, backupJob, primary } = facts;
  for (const { severity, code, title, text } of backupProblems) {
    const meanwhile = code === "backup_upload" && primary
      ? `. ${facts.nameOf(primary.id)} uploads it, and the members keep it on their disks meanwhile`
      : "";
    const command = code === "backup_target" ? "pgraft ctl backup setup TARGET" : BACKUP_LIST;
    const causes = code === "backup_behind" ? WRITES_STOP : [];
    yield { severity, code, title, text: text + meanwhile, command, causes };
  }
  if (backupJob === null) return;

  yield {
    severity: "notice",
    code: "backup_job",
    title: `a ${backupJob.kind === "test" ? "test restore" : "backup"} is under way`,
    text: backupJob.text || "It waits for a member",
    command: BACKUP_LIST,
  };
}

function* checkRecentFailover(facts: Facts): Drafts {
  const recent = facts.history.filter(({ grantedAtMs }) =>
    grantedAtMs !== null && facts.nowMs - grantedAtMs < FAILOVER_SHOWN_MS
  );
  // A later change that lost nothing must not hide one that may have.
  const record = recent.findLast(({ possibleLoss }) => possibleLoss) ??
    recent.findLast(({ reason, openedAtMs }) => openedAtMs !== null && !PLANNED_REASONS.includes(reason));
  if (!record) return;
  if (record.kind === "forced" && facts.members.filter(({ kind }) => kind === "data").length === 1) {
    yield {
      severity: "warning",
      code: "one_copy",
      title: "the data exists only once",
      text: "Bring each lost node back: make a token, and run pgraft init --join TOKEN --replace NAME on its machine",
      command: "pgraft ctl join-token",
    };
  }
  yield { ...failoverDraft(record, facts), since_ms: record.lostAtMs };
}

function failoverDraft({ from, to, detail, gapMs, possibleLoss, kind }: HistoryRecord, facts: Facts): Draft {
  const oldPrimary = facts.nameOf(from);
  const newPrimary = facts.nameOf(to);
  const rejoined = memberOf(facts, from)?.state === "streaming" ? ` By now ${oldPrimary} is back as a standby.` : "";
  // Nobody has measured how long writes had stopped before an operator forced it.
  const downtime = gapMs === null || kind === "forced"
    ? ""
    : ` Writes paused for about ${Math.ceil(gapMs / 100) / 10} s.`;
  const text = `${describeEpochEnd(detail, facts.nameOf)}.${downtime}${rejoined}`;
  if (possibleLoss !== null) {
    return {
      severity: "warning",
      code: "failover",
      title: `the failover to ${newPrimary} may have lost commits`,
      text: `${text} The last commits of ${oldPrimary} may be missing, because ${describeLoss(possibleLoss)}`,
      command: HISTORY,
    };
  }

  const outcome = kind === "forced" ? "goes on alone" : "was restarted after a failure";
  return {
    severity: "notice",
    code: "failover",
    title: from === to
      ? `the primary ${newPrimary} ${outcome}`
      : `there was a failover from ${oldPrimary} to ${newPrimary}`,
    text: `${text} No acknowledged commit was lost`,
    command: HISTORY,
  };
}

function* checkDamage({ history, nowMs, nameOf }: Facts): Drafts {
  const damaged = history.findLast(({ damage, lostAtMs }) => damage.length > 0 && nowMs - lostAtMs < FAILOVER_SHOWN_MS);
  if (damaged) {
    yield {
      severity: "warning",
      code: "damage",
      title: "a disk has lost writes",
      text: `${describeDamage(damaged.damage, nameOf)}. That copy is replaced by a clone. ` +
        "Check the disk before you trust it again",
      command: HISTORY,
      since_ms: damaged.lostAtMs,
    };
  }
}

function* checkJobs({ jobs }: Facts): Drafts {
  for (const { kind, state, at_ms: atMs, what, text, author } of jobs) {
    if (state !== "running" && state !== "waiting") continue;

    const isLater = state === "waiting" && atMs !== null;
    yield {
      severity: "notice",
      code: "job",
      title: `a ${kind} is ${isLater ? "scheduled" : "under way"}`,
      text: isLater ? `${author} scheduled "${what}" for ${new Date(atMs).toISOString()}` : text || what,
      command: "pgraft ctl job list",
    };
  }
}

function* checkUpgrade({ upgrade, nameOf }: Facts): Drafts {
  if (!upgrade) return;
  const { stage, isDryRun, formerMajor, kept, isAnalyzed, failedAnalyses } = upgrade;
  if (failedAnalyses > 0 && !isAnalyzed) {
    yield {
      severity: "warning",
      code: "upgrade_statistics",
      title: "gathering the planner's statistics has failed",
      text: ANALYSIS_ADVICE,
      command: "pgraft ctl upgrade status",
    };
  }
  if (stage !== "open") {
    const title = `a major upgrade is ${isDryRun ? "being rehearsed" : "under way"}`;
    yield {
      severity: "notice",
      code: "upgrade",
      title,
      text: describeLastEvent(upgrade, nameOf),
      command: "pgraft ctl upgrade status",
    };
  } else if (!kept) {
    const text = "They keep the space of tables that you drop or rewrite, until you finish the upgrade";
    yield {
      severity: "notice",
      code: "upgrade_files",
      title: `the files of PostgreSQL ${formerMajor} are still on the disks`,
      text,
      command: FINISH_UPGRADE,
    };
  }
}
