import { formatRoundedBytes, formatTimeLeft } from "../../base/mod.ts";
import {
  type ClusterJson,
  type ExplainJson,
  type FindingJson,
  type HistoryRecordJson,
  isMemberSilent,
  type MemberJson,
} from "../../server/ha/schemas.ts";
import { type CommandFailure, commandFailure } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { compact, escapeLine, type Paint, type TextStyle } from "../framework/text.ts";
import { formatCell, type TableCell } from "./output.ts";
import type { CtlSession } from "./session.ts";

const SEVERITY_STYLES = { problem: "red", warning: "yellow", notice: "reset" } as const;

const STATE_STYLES: ReadonlyMap<string, TextStyle> = new Map([
  ["running", "green"],
  ["streaming", "green"],
  ["starting", "yellow"],
  ["rewinding", "yellow"],
  ["cloning", "yellow"],
  ["stopped", "red"],
  ["failed", "red"],
  ["sealed", "red"],
]);

/** Formats a member's state as a table cell. */
export function stateCell(member: MemberJson): TableCell {
  if (isMemberSilent(member)) return { text: "no answer", style: "red" };
  const style = STATE_STYLES.get(member.state);
  const text = formatMemberState(member);
  return style === undefined ? text : { text, style };
}

/** Formats a member's state, with the progress of a copy. In larger steps than 1 % it leaves the time out. */
export function formatMemberState({ state, copy }: Pick<MemberJson, "state" | "copy">, step = 1): string {
  if (!copy || copy.total_bytes === 0) return state;
  const share = copy.done_bytes / copy.total_bytes;
  const percent = Math.min(100, Math.floor(share * 100 / step) * step);
  const left = step === 1 && copy.left_ms !== null ? `, ${formatTimeLeft(copy.left_ms)} left` : "";
  return `${state === "cloning" ? state : "catching up"} ${percent} % from ${copy.source}${left}`;
}

function lagText(member: MemberJson): string {
  const bytes = member.lag_bytes ?? null;
  return bytes === null ? "-" : formatRoundedBytes(bytes);
}

/** Formats a member's timeline, lag and sync state. */
export function postgresCells(cluster: ClusterJson, member: MemberJson): TableCell[] {
  if (member.timeline === undefined || isMemberSilent(member)) return ["-", "-", "-"];
  const isStandby = member.role !== "primary";
  // The sync rule also lists a standby that is down, although commits do not wait for it.
  const holds = cluster.sync?.standbys.includes(member.id) && member.state === "streaming";
  return [
    formatCell(member.timeline || null),
    isStandby ? lagText(member) : "-",
    isStandby ? holds ? "yes" : "no" : "-",
  ];
}

/** Describes whether clients can write now. */
export function serviceLines(answer: ClusterJson | ExplainJson, paint: Paint): string[] {
  if (!answer.service) return [];
  const { text, code, writable } = answer.service;
  const style = !writable ? "red" : code === "writable" ? "green" : "yellow";
  return [paint(style, escapeLine(text))];
}

/** Lists a member's tags, maintenance mode and pending operator actions. */
export function formatMemberNotes(member: MemberJson): string {
  const { pending_restart: pending = [], fault = null } = member.config ?? {};
  const tags = Object.entries(member.tags).filter(([name, value]) =>
    value === true || (name === "cascade_from" && value !== null)
  );
  return compact([
    member.leaving && "being removed",
    member.maintenance && "maintenance",
    pending.length > 0 && "restart pending",
    fault !== null && "settings refused",
    ...tags.map(([name, value]) => value === true ? name : `${name}=${value}`),
  ]).join(", ");
}

export function describeFinding({ severity, is_work, title, text }: FindingJson): string {
  return `${is_work ? "work" : severity}: ${title}. ${text}`;
}

/** A finding's command. Whoever needed sudo to ask needs it for that too. */
export function remedyLine({ command }: FindingJson, { env }: Io): string {
  return escapeLine(`$ ${env["SUDO_USER"] ? command.replaceAll(/(?<=^|&& )(?=pgraft )/g, "sudo ") : command}`);
}

/** Each finding with its command. Nothing is wrapped, so that commands can be pasted. */
export function findingLines(findings: readonly FindingJson[], { paint, io }: CtlSession): string[] {
  return findings.flatMap((one) => [
    paint(SEVERITY_STYLES[one.is_work ? "notice" : one.severity] ?? "red", escapeLine(describeFinding(one))),
    `  ${remedyLine(one, io)}`,
  ]);
}

/** The phases of a change of primary, in their order. */
export const FAILOVER_PHASES = ["detect", "seal", "promote", "barrier", "open"] as const;

/** Formats the duration of each phase of a change of primary. */
export function formatPhases(record: Pick<HistoryRecordJson, "phases_ms"> | null): string {
  return FAILOVER_PHASES.flatMap((phase) => {
    const ms = record?.phases_ms[phase] ?? null;
    return ms === null ? [] : [`${phase} ${Math.round(ms)} ms`];
  }).join(", ");
}

export function noDataMember(node: number): CommandFailure {
  return commandFailure(
    `Node ${node} is not a member with PostgreSQL`,
    "pgraft ctl status shows which members are there",
  );
}
