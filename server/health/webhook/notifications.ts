/**
 * Decides what the webhook is notified of, by comparing the current findings and the failover history with what has
 * been announced already. The functions are pure.
 *
 * @module
 */
import type { NameOf } from "../../../base/mod.ts";
import type { HistoryRecord } from "../../../pg/cluster/mod.ts";
import { describeEpochEnd, describeLoss } from "../../ha/messages/history.ts";
import type { FindingJson } from "../../ha/schemas.ts";
import { isStop, symptomsOf, worstFirst } from "../findings/findings.ts";
import { keyOf, type News, type ToldFinding } from "./state.ts";

/** A change of primary has its own message, and a backup runs every night. */
const UNTOLD_CODES = ["failover", "backup_job"];
/** These findings end although nothing has changed. */
const SHOWN_FOR_A_DAY = ["one_copy", "damage"];
/** The findings that the rules show in the place of another, when things get worse. */
const REPLACED_BY: Readonly<Record<string, readonly string[]>> = {
  certificate: ["certificate_ends"],
  lag: ["replay_lag"],
  replay_lag: ["lag"],
  no_candidate: ["degraded"],
  zones: ["one_zone"],
  backup_behind: ["backup_upload"],
  backup_unaudited: ["backup_upload", "backup_behind"],
  backup_copy_damaged: ["backup_past_damaged", "backup_damaged"],
  backup_past_damaged: ["backup_damaged"],
  backup_gap: ["backup_damaged"],
  backup_missing: ["backup_gap", "backup_damaged"],
  backup_overdue: ["backup_missing", "backup_gap", "backup_damaged"],
  backup_untested: ["backup_test_overdue", "backup_test_failed"],
  backup_test_overdue: ["backup_test_failed"],
};

/** The findings that deserve a message. Of the consequences, that is only a stop of writes. Work is a notice. */
export function findingsToTell(findings: readonly FindingJson[]): ToldFinding[] {
  return symptomsOf(findings).filter((one) => "consequences" in one ? !UNTOLD_CODES.includes(one.code) : isStop(one))
    .map(({ code, severity, is_work, member, title, text, command }) => ({
      code,
      severity: is_work ? "notice" : severity,
      member,
      title,
      text,
      command,
    }));
}

/**
 * How the present findings differ from those that were told, by a key that stays the same while the difference lasts.
 * `others` are the symptoms that deserve no message, but whose end would be a lie.
 */
export function newsOfFindings(
  open: readonly ToldFinding[],
  present: readonly ToldFinding[],
  others: readonly ToldFinding[],
): Map<string, News> {
  const news = new Map<string, News>();
  const sorted = present.toSorted(worstFirst);
  for (const [key, [finding]] of Map.groupBy(sorted, keyOf)) {
    // An improvement is told too, or nobody would hear of the relapse.
    if (!finding || open.some((told) => keyOf(told) === key && told.severity === finding.severity)) continue;
    const { severity, title, text, command } = finding;
    news.set(`began ${key}`, {
      event: "finding.began",
      severity,
      text: `${severity}: ${title}. ${text}: \`${command}\``,
      finding,
    });
  }
  for (const finding of open) {
    if ([...present, ...others].some((one) => mayHoldBehind(finding, one))) continue;
    const verdict = SHOWN_FOR_A_DAY.includes(finding.code) ? "status no longer shows this" : "this is over";
    const text = `${verdict}: ${finding.title}.`;
    news.set(`ended ${keyOf(finding)}`, { event: "finding.ended", severity: "notice", text, finding });
  }
  return news;
}

/** Whether a finding that was told may still be true, given a present one. */
function mayHoldBehind(told: ToldFinding, now: ToldFinding): boolean {
  // What is wrong with the database moves with the primary, and keeps its title.
  if (keyOf(now) === keyOf(told) || now.title === told.title) return true;
  // Most rules need a primary that takes writes.
  if (now.code === "not_writable") return told.code !== "silent";
  if (now.member !== told.member) return false;
  // Nobody knows whether a disk is still full while its member can't be measured.
  if (now.code === "silent" || now.code === "unmeasured") return true;
  if (now.code === "server") return told.code !== "silent" && told.code !== "disk";
  return REPLACED_BY[told.code]?.includes(now.code) ?? false;
}

/** The primaries that have opened after an epoch. Each also answers for what the attempts before it have given up. */
export function newsOfChanges(
  history: readonly HistoryRecord[],
  toldEpoch: number,
  nameOf: NameOf,
): { readonly news: News; readonly atMs: number }[] {
  const changes = [];
  let possibleLoss: HistoryRecord["possibleLoss"] = null;
  for (const record of history.filter(({ epoch }) => epoch > toldEpoch)) {
    possibleLoss ??= record.possibleLoss;
    if (record.openedAtMs === null) continue;
    changes.push({ news: newsOfChange({ ...record, possibleLoss }, nameOf), atMs: record.openedAtMs });
    possibleLoss = null;
  }
  return changes;
}

function newsOfChange(record: HistoryRecord, nameOf: NameOf): News {
  const { epoch, kind, reason, detail } = record;
  const possibleLoss = record.possibleLoss && describeLoss(record.possibleLoss);
  const [from, to] = [record.from === 0 ? null : nameOf(record.from), nameOf(record.to)];
  const what = from === null || record.from === record.to
    ? `${to} is the primary after a ${kind === "bootstrap" ? "bootstrap" : "restart"}`
    : `${to} is the primary after a ${kind === "forced" ? "forced failover" : kind} from ${from}`;
  const loss = possibleLoss ? `Commits may be missing, because ${possibleLoss}` : "No acknowledged commit was lost";
  const change = { epoch, kind, reason, from, to, possible_loss: possibleLoss };
  return {
    event: "primary.changed",
    severity: possibleLoss ? "problem" : kind === "failover" || kind === "forced" ? "warning" : "notice",
    text: [what, describeEpochEnd(detail, nameOf), loss].filter(Boolean).join(". ") + ".",
    change,
  };
}
