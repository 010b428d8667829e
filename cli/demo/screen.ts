import { stripVTControlCharacters } from "node:util";
import { formatRoundedBytes } from "../../base/mod.ts";
import type { ClusterJson } from "../../server/ha/schemas.ts";
import { formatCell, type TableCell, tableLines } from "../ctl/table.ts";
import { createPaint, type Paint, type TextStyle } from "../framework/text.ts";
import type { NodeCondition, NodePorts } from "../lab/cluster.ts";

/** A node as it is shown. */
interface ScreenNode {
  readonly id: number;
  readonly condition: NodeCondition;
  readonly ports: Pick<NodePorts, "postgres">;
}

/** An action on the cluster, and the write gap that it caused. */
export interface ScreenEvent {
  /** Such as `node1 was killed`. */
  readonly what: string;
  /** The longest time without an acknowledged row since then. */
  gapMs: number;
  /** The outcome; empty until it is known. */
  outcome: string;
}

/** The data on the demo's screen. */
export interface DemoScreen {
  readonly programs: string;
  readonly root: string;
  readonly password: string;
  readonly page: { readonly url: string; readonly isOpen: boolean };
  readonly nodes: readonly ScreenNode[];
  readonly view: ClusterJson | null;
  readonly acknowledged: number;
  readonly silentMs: number;
  /** The number of acknowledged rows missing at the last check; null before the first check. */
  readonly lost: number | null;
  readonly events: readonly ScreenEvent[];
  /** A message for the user. May be empty. */
  readonly note: string;
}

/** The user's actions and their keys. */
export const DEMO_ACTIONS = [
  { key: "k", word: "kill", help: "kill the primary's node" },
  { key: "f", word: "freeze", help: "freeze it" },
  { key: "t", word: "thaw", help: "thaw" },
  { key: "b", word: "back", help: "bring back what was killed" },
  { key: "s", word: "switchover", help: "switch over" },
  { key: "q", word: "quit", help: "quit" },
] as const;

export type DemoAction = typeof DEMO_ACTIONS[number]["word"];

/** A shorter pause between two rows is not shown as an outage. */
const SILENT_FROM_MS = 300;
const MAX_EVENTS = 5;
const CONDITION_STYLES: Readonly<Record<NodeCondition, TextStyle>> = {
  running: "green",
  frozen: "yellow",
  killed: "red",
  ended: "red",
};

/** Formats a duration: `0.23 s`. */
export function formatSeconds(ms: number): string {
  return `${(ms / 1000).toFixed(2)} s`;
}

/** Builds a multi-host connection string that selects the primary. */
function connectionString(nodes: readonly Pick<ScreenNode, "ports">[], password: string): string {
  const hosts = nodes.map(({ ports }) => `127.0.0.1:${ports.postgres}`);
  return `postgresql://demo:${password}@${hosts.join(",")}/postgres?target_session_attrs=read-write`;
}

function nodeRow({ id, condition, ports }: ScreenNode, view: ClusterJson | null): TableCell[] {
  const member = view?.members.find((one) => one.id === id);
  const { role, state, raft, timeline, lag_bytes: lag } = condition === "running" && member || {};
  return [
    String(id),
    { text: condition, style: CONDITION_STYLES[condition] },
    role === "primary" ? { text: role, style: "bold" } : formatCell(role),
    ...[state, raft, timeline || null].map(formatCell),
    role === "standby" && typeof lag === "number" ? formatRoundedBytes(lag) : "-",
    `127.0.0.1:${ports.postgres}`,
  ];
}

function writeLine({ acknowledged, lost, silentMs }: DemoScreen, paint: Paint): string {
  const checked = lost === null
    ? "not checked yet"
    : lost === 0
    ? paint("green", "none lost")
    : paint("red", `${lost} LOST`);
  const now = silentMs < SILENT_FROM_MS ? "" : paint("yellow", `, no answer for ${formatSeconds(silentMs)}`);
  return `A client writes: ${acknowledged} rows acknowledged, ${checked}${now}`;
}

/** Warns when no majority of nodes is running. */
function quorumLines(nodes: readonly ScreenNode[], paint: Paint): string[] {
  const up = nodes.filter(({ condition }) => condition === "running").length;
  if (up > nodes.length / 2) return [];
  const text = `Only ${up} of ${nodes.length} nodes are running, so writes are blocked: bring back or thaw a node`;
  return [paint("yellow", text)];
}

/** Formats an action and its write gap as one line. */
export function eventLine({ what, gapMs, outcome }: ScreenEvent): string {
  const end = outcome === "" ? "" : `; ${outcome}`;
  return `${what}: ${formatSeconds(gapMs)} without writes${end}`;
}

/** What the client has seen, for the page. */
export function clientReport(screen: DemoScreen): string {
  const last = screen.events.at(-1);
  const event = last ? eventLine(last).replace(/^./, (one) => one.toUpperCase()) : "";
  return `${writeLine(screen, createPaint(false))}.${event && ` ${event}.`}`;
}

export function renderDemoScreen(screen: DemoScreen, paint: Paint): string[] {
  const { programs, root, nodes, view, events, note, password, page } = screen;
  const header = ["NODE", "AGENT", "ROLE", "STATE", "RAFT", "TIMELINE", "LAG", "POSTGRESQL"];
  const keys = DEMO_ACTIONS.map(({ key, help }) => `${paint("bold", key)} ${help}`);
  return [
    `pgraft demo: ${nodes.length} nodes with ${programs}`,
    "",
    ...tableLines(header, nodes.map((node) => nodeRow(node, view)), paint),
    "",
    writeLine(screen, paint),
    ...events.slice(-MAX_EVENTS).map((event) => `  ${eventLine(event)}`),
    ...quorumLines(nodes, paint),
    ...note === "" ? [] : [paint("yellow", note)],
    "",
    `Keys: ${keys.join(", ")}`,
    "",
    page.isOpen
      ? "The page is open in your browser, with the same buttons:"
      : "Open the page in a browser. It has the same buttons:",
    `  ${page.url}`,
    "",
    "Try, in another terminal:",
    `  psql '${connectionString(nodes, password)}'`,
    `  curl -s --unix-socket ${root}/node1/api.sock http://localhost/v1/explain`,
    `  tail -f ${root}/node1.log`,
  ];
}

/** Truncates the output to the terminal's height, because a screen that scrolls cannot be redrawn in place. */
export function fitToTerminal(
  lines: readonly string[],
  size: { readonly columns: number; readonly rows: number },
): string[] {
  let left = size.rows - 1;
  const kept: string[] = [];
  for (const line of lines) {
    const width = [...stripVTControlCharacters(line)].length;
    left -= Math.max(1, Math.ceil(width / size.columns));
    if (left < 0) break;
    kept.push(line);
  }
  return kept;
}
