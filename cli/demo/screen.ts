/**
 * Renders the screen of the interactive demo. These functions are pure; `live.ts` collects the data and draws it.
 *
 * @module
 */
import { stripVTControlCharacters } from "node:util";
import { formatRoundedBytes } from "../../base/mod.ts";
import type { ClusterJson } from "../../server/status/schemas.ts";
import { formatCell, type TableCell, tableLines } from "../ctl/table.ts";
import { createPaint, type Paint, type TextStyle } from "../framework/text.ts";
import type { LabNodeState, NodePorts } from "../lab/node.ts";
import { DEMO_ACTIONS } from "./actions.ts";

/** A node as it is shown. */
interface ScreenNode {
  readonly id: number;
  readonly condition: LabNodeState;
  readonly ports: Pick<NodePorts, "postgres" | "readWrite">;
}

/** An action on the cluster, and the downtime that it caused. Only `ActionHistory` updates the mutable fields. */
export interface ScreenEvent {
  /** Such as `node1 was killed`. */
  readonly what: string;
  /** The longest time without an acknowledged row since then. */
  downtimeMs: number;
  /** The outcome; empty until it is known. */
  outcome: string;
}

/** The data on the demo's screen. */
export interface DemoScreen {
  /** The version and origin of PostgreSQL. */
  readonly postgresVersion: string;
  readonly root: string;
  readonly password: string;
  readonly webUi: { readonly url: string; readonly isOpen: boolean };
  readonly nodes: readonly ScreenNode[];
  readonly view: ClusterJson | null;
  readonly acknowledged: number;
  readonly sinceLastRowMs: number;
  /** The number of acknowledged rows missing at the last check; null before the first check. */
  readonly lost: number | null;
  readonly events: readonly ScreenEvent[];
  /** A message for the user. May be empty. */
  readonly note: string;
}

/** A shorter pause between two rows is not shown as an outage. */
const MIN_OUTAGE_MS = 300;
const MAX_EVENTS = 5;
const CONDITION_STYLES: Readonly<Record<LabNodeState, TextStyle>> = {
  running: "green",
  frozen: "yellow",
  killed: "red",
  ended: "red",
};

/** Formats a duration: `0.23 s`. */
export function formatSeconds(ms: number): string {
  return `${(ms / 1000).toFixed(2)} s`;
}

/** Builds a connection string that lists the routers. */
function connectionString(nodes: readonly Pick<ScreenNode, "ports">[], password: string): string {
  const hosts = nodes.map(({ ports }) => `127.0.0.1:${ports.readWrite}`);
  return `postgresql://demo:${password}@${hosts.join(",")}/postgres?connect_timeout=5`;
}

function nodeRow({ id, condition, ports }: ScreenNode, view: ClusterJson | null): TableCell[] {
  // What the cluster last heard from a node that is not running is stale.
  const member = condition === "running" ? view?.members.find((member) => member.id === id) : undefined;
  const role = member?.role;
  const lag = member?.lag_bytes;
  return [
    String(id),
    { text: condition, style: CONDITION_STYLES[condition] },
    role === "primary" ? { text: role, style: "bold" } : formatCell(role),
    formatCell(member?.state),
    formatCell(member?.raft),
    // Timelines start at 1, so 0 is shown as unknown.
    formatCell(member?.timeline || null),
    role === "standby" && typeof lag === "number" ? formatRoundedBytes(lag) : "-",
    `127.0.0.1:${ports.postgres}`,
  ];
}

function formatLost(lost: number | null, paint: Paint): string {
  if (lost === null) return "not checked yet";
  return lost === 0 ? paint("green", "none lost") : paint("red", `${lost} LOST`);
}

function clientLine({ acknowledged, lost, sinceLastRowMs }: DemoScreen, paint: Paint): string {
  const line = `Test client: ${acknowledged} rows acknowledged, ${formatLost(lost, paint)}`;
  if (sinceLastRowMs < MIN_OUTAGE_MS) return line;
  return line + paint("yellow", `, no response for ${formatSeconds(sinceLastRowMs)}`);
}

/** Warns when too few nodes are running for a quorum. */
function quorumLines(nodes: readonly ScreenNode[], paint: Paint): string[] {
  const up = nodes.filter(({ condition }) => condition === "running").length;
  if (up > nodes.length / 2) return [];
  const text = `Only ${up} of ${nodes.length} nodes are running, so writes are blocked: bring back or thaw a node`;
  return [paint("yellow", text)];
}

/** Formats an action and its downtime as one line. */
export function eventLine({ what, downtimeMs, outcome }: ScreenEvent): string {
  const end = outcome === "" ? "" : `; ${outcome}`;
  return `${what}: ${formatSeconds(downtimeMs)} without writes${end}`;
}

/** Summarizes what the client has seen, for the web UI. */
export function clientReport(screen: DemoScreen): string {
  const summary = clientLine(screen, createPaint(false));
  const lastEvent = screen.events.at(-1);
  if (!lastEvent) return `${summary}.`;

  return `${summary}. Most recently, ${eventLine(lastEvent)}.`;
}

export function renderDemoScreen(screen: DemoScreen, paint: Paint): string[] {
  const { postgresVersion, root, nodes, view, events, note, password, webUi } = screen;
  const header = ["NODE", "PGRAFT", "ROLE", "STATE", "RAFT", "TIMELINE", "LAG", "POSTGRESQL"];
  const keys = DEMO_ACTIONS.map(({ key, help }) => `${paint("bold", key)} ${help}`);
  const notes = note === "" ? [] : [paint("yellow", note)];
  return [
    `pgraft demo: ${nodes.length} nodes with ${postgresVersion}`,
    "",
    ...tableLines(header, nodes.map((node) => nodeRow(node, view)), paint),
    "",
    clientLine(screen, paint),
    ...events.slice(-MAX_EVENTS).map((event) => `  ${eventLine(event)}`),
    ...quorumLines(nodes, paint),
    ...notes,
    "",
    `Keys: ${keys.join(", ")}`,
    "",
    webUi.isOpen ? "The web UI is open in your browser:" : "Open the web UI in a browser for the same controls:",
    `  ${webUi.url}`,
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
  // The cursor needs one row below the last line.
  let rowsLeft = size.rows - 1;
  const visibleLines: string[] = [];
  for (const line of lines) {
    const width = [...stripVTControlCharacters(line)].length;
    rowsLeft -= Math.max(1, Math.ceil(width / size.columns));
    if (rowsLeft < 0) break;
    visibleLines.push(line);
  }
  return visibleLines;
}
