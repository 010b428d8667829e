import { formatRoundedBytes } from "../../base/mod.ts";
import {
  CLUSTER_RESPONSE,
  type ClusterJson,
  type MemberJson,
} from "../../server/ha/schemas.ts";
import {
  type SessionJson,
  SESSIONS_RESPONSE,
  type SessionsJson,
  type SlotJson,
  SLOTS_RESPONSE,
} from "../../server/health/schemas.ts";
import { createPaint } from "../io.ts";
import { formatQuery } from "./client.ts";
import { fitColumns, inspectMembers, slotLines } from "./inspect.ts";
import { formatCell, type TableCell, tableLines } from "./output.ts";
import { formatMemberState, postgresCells } from "./postgres.ts";
import type { CtlSession } from "./session.ts";

/** What the lower table of `top` can list. */
export const TOP_VIEWS = [
  "busy",
  "running",
  "waiting",
  "blocking",
  "all",
  "slots",
] as const;
/** One of {@linkcode TOP_VIEWS}. */
export type TopView = typeof TOP_VIEWS[number];

/** The cluster at one moment. */
export interface TopFrame extends SessionsJson {
  readonly time: string;
  readonly cluster: ClusterJson;
  readonly slots: readonly SlotJson[];
}

/** Lines are cut to the screen before they get a style. */
const PLAIN = createPaint(false);
/** A name may take this share of the screen's width. */
const NAME_SHARE = 1 / 8;

function isWaiting(one: SessionJson): boolean {
  return one.waits_for_standbys || one.blocked_by.length > 0;
}

const FILTERS: Readonly<Record<TopView, (one: SessionJson) => boolean>> = {
  busy: (one) => one.state !== "idle" || one.blocking,
  running: (one) => one.state === "active" && !isWaiting(one),
  waiting: isWaiting,
  blocking: (one) => one.blocking,
  all: () => true,
  slots: () => false,
};

/** Fetches a frame, with the sessions and slots of one node or of all. */
export async function fetchTopFrame(
  session: CtlSession,
  node: number | null,
): Promise<TopFrame> {
  const query = formatQuery({ node: node?.toString() ?? null });
  // First, because it finds a node that answers.
  const cluster = await session.client.get(CLUSTER_RESPONSE, "/v1/cluster");
  const time = session.io.now().toISOString();
  const [sessions, { slots, missing }] = await Promise.all([
    inspectMembers(session, SESSIONS_RESPONSE, `/v1/sessions${query}`),
    inspectMembers(session, SLOTS_RESPONSE, `/v1/slots${query}`),
  ]);
  const byId = new Map(
    [...missing, ...sessions.missing].map((one) => [one.member_id, one]),
  );
  return { time, cluster, slots, ...sessions, missing: [...byId.values()] };
}

/** The sessions of a view: blocking ones first, idle ones last, and otherwise the oldest first. */
export function sessionsInView(frame: TopFrame, view: TopView): SessionJson[] {
  const rank = (one: SessionJson): number =>
    one.blocking ? 0 : one.state === "idle" ? 2 : 1;
  return frame.sessions.filter(FILTERS[view]).toSorted((a, b) =>
    rank(a) - rank(b) || (b.state_ms ?? 0) - (a.state_ms ?? 0)
  );
}

function memberRow(frame: TopFrame, member: MemberJson): TableCell[] {
  const isOwn = (one: { member_id: number }): boolean =>
    one.member_id === member.id;
  const slots = frame.slots.filter(isOwn);
  const kept = Math.max(0, ...slots.map((one) => one.retained_bytes));
  return [
    member.name,
    member.kind === "witness" ? member.kind : member.role,
    formatMemberState(member),
    ...postgresCells(frame.cluster, member),
    formatCell(frame.totals.find(isOwn)?.sessions),
    slots.length === 0 ? "-" : `${slots.length}, ${formatRoundedBytes(kept)}`,
  ];
}

/** The upper part of a frame. The caller fits the lines to the screen, which escapes them. */
export function topSummaryLines(frame: TopFrame): string[] {
  const { cluster, time, missing, totals, sessions } = frame;
  const unlisted = totals.reduce((sum, one) => sum + one.sessions, 0) -
    sessions.length;
  return [
    `${cluster.name} at ${time.slice(11, 19)} UTC`,
    ...cluster.service ? [cluster.service.text] : [],
    "",
    ...tableLines(
      ["MEMBER", "ROLE", "STATE", "TL", "LAG", "SYNC", "SESSIONS", "SLOTS"],
      cluster.members.map((one) => memberRow(frame, one)),
      PLAIN,
    ),
    ...missing.map(({ why }) => why),
    ...unlisted > 0 ? [`${unlisted} more sessions are not listed`] : [],
    "",
  ];
}

/** Formats how long something has lasted, in a few columns. */
export function formatLasted(ms: number | null): string {
  if (ms === null) return "-";
  if (ms < 60_000) return `${(ms / 1000).toFixed(1)}s`;
  const minutes = Math.floor(ms / 60_000);
  return minutes < 120 ? `${minutes}min` : `${Math.floor(minutes / 60)}h`;
}

function stateOf(one: SessionJson): string {
  if (one.waits_for_standbys) return "wait standbys";
  if (isWaiting(one)) return `wait ${one.blocked_by[0] || "prepared"}`;
  if (one.blocking) {
    return one.state === "active" ? "blocking" : "idle, blocking";
  }
  if (one.state?.startsWith("idle in")) return "idle in tx";
  return one.state === "active" ? "running" : formatCell(one.state);
}

/** The lower part of a frame: a header, and a line for each row of the view. */
export function topTableLines(
  frame: TopFrame,
  view: TopView,
  columns: number,
): string[] {
  if (view === "slots") return slotLines(frame.slots, PLAIN);
  const name = (text: string | null): string =>
    fitColumns(formatCell(text), Math.floor(columns * NAME_SHARE));
  return tableLines(
    ["MEMBER", "PID", "USER", "TIME", "STATE", "STATEMENT"],
    sessionsInView(frame, view).map((one) => [
      one.member,
      String(one.pid),
      name(one.user),
      formatLasted(one.state_ms),
      stateOf(one),
      one.statement?.trim().replaceAll(/\s+/g, " ") ?? "(for administrators)",
    ]),
    PLAIN,
  );
}
