/**
 * Decides what the webhook is notified of, by comparing the current findings and the failover history with what has
 * been announced already. The functions are pure.
 *
 * A symptom is anything that a health rule reports. A finding is a symptom that no other one explains, and it lists the
 * symptoms that it explains as its consequences.
 *
 * @module
 */
import type { NameOf } from "../../../base/mod.ts";
import type { HistoryRecord } from "../../../pg/cluster/mod.ts";
import { describeEpochEnd, describeLoss } from "../../ha/history_messages.ts";
import type { FindingCode, FindingJson, SymptomJson } from "../../status/finding_schemas.ts";
import { isWriteOutage, worstFirst } from "../findings/symptoms.ts";
import { type AnnouncedFinding, findingKey, findingOwner, type WebhookNotification } from "./state.ts";

/** The `from` of a history record that has no previous primary. */
const NO_PRIMARY = 0;
/** Findings that get no message: a change of primary has its own, and a backup runs every night. */
const UNANNOUNCED_CODES: readonly FindingCode[] = ["failover", "backup_job"];
/** Findings that expire after a day, whether or not they were resolved. */
const SHOWN_FOR_A_DAY: readonly FindingCode[] = ["no_redundancy", "lost_writes"];
/** For a code, the findings that the rules report in its place when the same condition changes or gets worse. */
const REPLACED_BY: Partial<Record<FindingCode, readonly FindingCode[]>> = {
  certificate: ["certificate_expiry"],
  lag: ["replay_lag"],
  replay_lag: ["lag"],
  no_candidate: ["degraded"],
  zones: ["one_zone"],
  standalone_router_failing: ["standalone_router_lost"],
  backup_behind: ["backup_upload"],
  backup_unaudited: ["backup_upload", "backup_behind"],
  backup_copy_damaged: ["backup_history_damaged", "backup_damaged"],
  backup_history_damaged: ["backup_damaged"],
  backup_wal_missing: ["backup_damaged"],
  backup_missing: ["backup_wal_missing", "backup_damaged"],
  backup_overdue: ["backup_missing", "backup_wal_missing", "backup_damaged"],
  backup_untested: ["backup_test_overdue", "backup_test_failed"],
  backup_test_overdue: ["backup_test_failed"],
};

/** Selects what is announced: findings, and of their consequences only write outages. */
export function findingsToAnnounce(findings: readonly FindingJson[]): AnnouncedFinding[] {
  const selected: SymptomJson[] = [];
  for (const finding of findings) {
    if (!UNANNOUNCED_CODES.includes(finding.code)) selected.push(finding);
    selected.push(...finding.consequences.filter(isWriteOutage));
  }

  return selected.map(toAnnounced);
}

function toAnnounced(symptom: SymptomJson): AnnouncedFinding {
  const { code, member, subject, title, text, command } = symptom;
  // `is_expected` marks an expected, transient condition, which should not raise an alarm.
  const severity = symptom.is_expected ? "notice" : symptom.severity;
  const finding = { code, severity, member, title, text, command };
  return subject === undefined ? finding : { ...finding, subject };
}

/**
 * Compares the current findings with those that were announced.
 *
 * @param symptoms Further symptoms that are present. They are not announced, but can keep a finding from ending.
 * @returns A notification for each difference, under a key that is stable for as long as the difference lasts.
 */
export function findingNotifications(
  announced: readonly AnnouncedFinding[],
  current: readonly AnnouncedFinding[],
  symptoms: readonly AnnouncedFinding[],
): Map<string, WebhookNotification> {
  const notifications = new Map<string, WebhookNotification>();
  const announcedSeverities = new Map(announced.map((finding) => [findingKey(finding), finding.severity]));

  // Of several findings with one key, the most severe counts.
  for (const [key, findings] of Map.groupBy(current.toSorted(worstFirst), findingKey)) {
    const [worst] = findings;
    // A lower severity is announced too. Otherwise a relapse would go unnoticed.
    if (worst && worst.severity !== announcedSeverities.get(key)) notifications.set(`began ${key}`, began(worst));
  }

  // A finding ends only if it has neither changed into another one, nor become impossible to detect.
  const present = [...current, ...symptoms];
  for (const finding of announced) {
    const mayPersist = present.some((symptom) => continues(symptom, finding) || mayMask(symptom, finding));
    if (!mayPersist) notifications.set(`ended ${findingKey(finding)}`, ended(finding));
  }
  return notifications;
}

function began(finding: AnnouncedFinding): WebhookNotification {
  const { severity, title, text, command } = finding;
  return { event: "finding.began", severity, text: `${severity}: ${title}. ${text}: \`${command}\``, finding };
}

function ended(finding: AnnouncedFinding): WebhookNotification {
  const verdict = SHOWN_FOR_A_DAY.includes(finding.code) ? "no longer reported" : "resolved";
  return { event: "finding.ended", severity: "notice", text: `${verdict}: ${finding.title}.`, finding };
}

/** Whether a present symptom is the same condition as an announced finding. */
function continues(symptom: AnnouncedFinding, announced: AnnouncedFinding): boolean {
  const isSameOwner = findingOwner(symptom) === findingOwner(announced);
  const isSameSubject = symptom.subject !== undefined && symptom.subject === announced.subject;
  if (!isSameOwner && !isSameSubject) return false;

  const replacements = REPLACED_BY[announced.code] ?? [];
  return symptom.code === announced.code || replacements.includes(symptom.code);
}

/** Whether a present symptom keeps the rules from detecting an announced finding, whose absence then proves nothing. */
function mayMask(symptom: AnnouncedFinding, announced: AnnouncedFinding): boolean {
  const isSameNode = symptom.member === announced.member;
  switch (symptom.code) {
    case "not_writable":
      // Most rules need a primary that accepts writes. The one for an unreachable node ("node_unreachable") does not.
      return announced.code !== "node_unreachable";
    case "node_unreachable":
    case "state_unknown":
      // Nothing is known about the node.
      return isSameNode;
    case "server":
      // PostgreSQL is out of service, but pgraft responds and still measures the disks.
      return isSameNode && announced.code !== "node_unreachable" && announced.code !== "disk";
    default:
      return false;
  }
}

/**
 * Returns a notification for each primary that began to accept clients after `announcedEpoch`. An attempt that did not
 * get that far has no notification, so any commits that it may have lost are reported with the next primary.
 */
export function primaryChangeNotifications(
  history: readonly HistoryRecord[],
  announcedEpoch: number,
  nameOf: NameOf,
): { readonly notification: WebhookNotification; readonly atMs: number }[] {
  const changes = [];
  let possibleLoss: HistoryRecord["possibleLoss"] = null;
  for (const record of history.filter(({ epoch }) => epoch > announcedEpoch)) {
    possibleLoss ??= record.possibleLoss;
    if (record.openedAtMs === null) continue;
    changes.push({ notification: primaryChanged({ ...record, possibleLoss }, nameOf), atMs: record.openedAtMs });
    possibleLoss = null;
  }
  return changes;
}

function primaryChanged(record: HistoryRecord, nameOf: NameOf): WebhookNotification {
  const { epoch, kind, reason, detail } = record;
  const from = record.from === NO_PRIMARY ? null : nameOf(record.from);
  const to = nameOf(record.to);
  const possibleLoss = record.possibleLoss && describeLoss(record.possibleLoss);
  const change = { epoch, kind, reason, from, to, possible_loss: possibleLoss };

  const sentences = [
    `${to} is the primary after a ${describeChange(record, nameOf)}`,
    describeEpochEnd(detail, nameOf),
    possibleLoss ? `Commits may be missing, because ${possibleLoss}` : "No acknowledged commit was lost",
  ];
  const text = `${sentences.filter(Boolean).join(". ")}.`;
  return { event: "primary.changed", severity: severityOfChange(record), text, change };
}

function describeChange({ kind, from, to }: HistoryRecord, nameOf: NameOf): string {
  if (from === NO_PRIMARY || from === to) return kind === "bootstrap" ? "bootstrap" : "restart";
  return `${kind === "forced" ? "forced failover" : kind} from ${nameOf(from)}`;
}

function severityOfChange({ kind, possibleLoss }: HistoryRecord): WebhookNotification["severity"] {
  if (possibleLoss) return "problem";
  return kind === "failover" || kind === "forced" ? "warning" : "notice";
}
