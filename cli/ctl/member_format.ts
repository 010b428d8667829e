/**
 * Formats the state of a member for tables and progress lines.
 *
 * @module
 */
import { formatRoundedBytes, formatTimeLeft } from "../../base/mod.ts";
import { type ClusterJson, isNodeUnreachable, type MemberJson } from "../../server/status/schemas.ts";
import type { TextStyle } from "../framework/text.ts";
import { formatCell, type TableCell } from "./table.ts";

const STATE_STYLES: ReadonlyMap<string, TextStyle> = new Map([
  ["running", "green"],
  ["streaming", "green"],
  ["starting", "yellow"],
  ["rewinding", "yellow"],
  ["cloning", "yellow"],
  ["stopped", "red"],
  ["failed", "red"],
  // The member has stopped accepting WAL from the old primary, as it does during a change of primary.
  ["waiting", "red"],
]);

/** Formats a member's state as a table cell. */
export function stateCell(member: MemberJson): TableCell {
  if (isNodeUnreachable(member)) return { text: "unreachable", style: "red" };
  const style = STATE_STYLES.get(member.state);
  const text = formatMemberState(member);
  return style === undefined ? text : { text, style };
}

/**
 * Formats a member's state, with the progress of a clone or catch-up. A step above 1 % rounds the progress down and
 * omits the sizes and the remaining time, so that the text changes less often.
 */
export function formatMemberState(
  member: Pick<MemberJson, "state" | "transfer_progress">,
  stepPercent = 1,
): string {
  const { state, transfer_progress: progress } = member;
  if (!progress || progress.total_bytes === 0) return state;
  const share = progress.done_bytes / progress.total_bytes;
  const percent = Math.min(100, Math.floor(share * 100 / stepPercent) * stepPercent);
  const activity = state === "cloning" ? state : "catching up";
  const text = `${activity} ${percent} % from ${progress.source}`;
  if (stepPercent !== 1) return text;

  const parts = [text];
  if (state === "cloning") {
    parts.push(
      `${formatRoundedBytes(progress.done_bytes)} compared`,
      `${formatRoundedBytes(progress.sent_bytes)} sent`,
    );
  }
  if (progress.remaining_ms !== null) parts.push(`${formatTimeLeft(progress.remaining_ms)} left`);
  return parts.join(", ");
}

function lagText(member: MemberJson): string {
  const bytes = member.lag_bytes ?? null;
  return bytes === null ? "-" : formatRoundedBytes(bytes);
}

/** Formats a member's timeline, lag and sync state. */
export function postgresCells(cluster: ClusterJson, member: MemberJson): TableCell[] {
  if (member.timeline === undefined || isNodeUnreachable(member)) return ["-", "-", "-"];
  // Timeline 0 means that the data directory has none.
  const timeline = formatCell(member.timeline || null);
  if (member.role === "primary") return [timeline, "-", "-"];

  // The synchronous standbys may include one that is down, although commits do not wait for it.
  const confirmsCommits = cluster.sync?.standbys.includes(member.id) && member.state === "streaming";
  return [timeline, lagText(member), confirmsCommits ? "yes" : "no"];
}

/** Formats how much of the primary's hot set a standby holds. */
export function formatWarming({ warming }: MemberJson): string {
  if (!warming) return "-";
  if (warming.share === null) return "unknown";
  const percent = `${Math.round(100 * warming.share)} %`;
  return warming.state === "loading" ? `${percent}, loading` : percent;
}

/** Lists a member's tags, maintenance mode and pending operator actions. */
export function formatMemberNotes(member: MemberJson): string {
  const pending = member.config?.pending_restart ?? [];
  const fault = member.config?.error ?? null;
  const notes: string[] = [];
  if (member.leaving) notes.push("being removed");
  if (member.maintenance) notes.push("maintenance");
  if (pending.length > 0) notes.push("restart pending");
  if (fault !== null) notes.push("configuration rejected");

  for (const [name, value] of Object.entries(member.tags)) {
    if (value === true) notes.push(name);
    else if (name === "cascade_from" && value !== null) notes.push(`${name}=${value}`);
  }
  return notes.join(", ");
}
