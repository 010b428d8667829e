/**
 * `ctl failover status`: the state of the failover protocol, and the reason why each member is or is not the primary.
 *
 * @module
 */
import type { ClusterJson, ExplainJson, ExplanationJson } from "../../../server/status/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { escapeLine, type Paint } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import { notADatabaseNode } from "../members.ts";
import { OPTIONAL_NODE_ARGUMENT } from "../node_names.ts";
import type { CtlSession } from "../session.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "../watch.ts";

/** The phases of an epoch. A failover passes through the last three. */
const PHASE_DESCRIPTIONS: ReadonlyMap<string, string> = new Map([
  ["uninitialized", "waiting for bootstrap"],
  ["bootstrapping", "initializing the database"],
  ["selecting_primary", "stopping replication to select a new primary"],
  ["promoting", "promoting the new primary"],
  ["running", "primary established"],
]);

/** The commands that the Raft leader proposes, by type. */
const ACTION_DESCRIPTIONS: ReadonlyMap<string, string> = new Map([
  ["select_bootstrap_node", "Select the bootstrap node"],
  ["start_primary_change", "Start a primary change"],
  ["cancel_switchover", "Cancel the switchover"],
  ["catch_up", "Copy missing WAL to the preferred standby"],
  ["record_caught_up", "Record that a standby has caught up"],
  ["finish_removal", "Finish removing a node"],
  ["promote", "Promote the selected node"],
  ["start_removal", "Start removing a node"],
  ["change_synchronous_standbys", "Change the synchronous standbys"],
  ["upgrade", "Run the next step of the major upgrade"],
]);

/** Describes whether clients can write now. Returns no line for a cluster without PostgreSQL. */
export function serviceLines(answer: ClusterJson | ExplainJson, paint: Paint): string[] {
  if (!answer.service) return [];
  const { text, code, writable } = answer.service;
  if (!writable) return [paint("red", escapeLine(text))];
  return [paint(code === "writable" ? "green" : "yellow", escapeLine(text))];
}

function phaseLine(response: ExplainJson): string {
  const { phase, mode } = response;
  let line = `State: ${PHASE_DESCRIPTIONS.get(phase) ?? phase}; synchronous mode: ${mode}`;
  if (response.paused) line += "; automatic failover is paused";
  return escapeLine(line);
}

function section(title: string, lines: readonly string[]): string[] {
  return lines.length === 0 ? [] : ["", `${title}:`, ...lines.map((line) => `  ${line}`)];
}

function isLeaderless({ service }: ExplainJson): boolean {
  return service?.code === "no_quorum" || service?.code === "no_leader";
}

function formatExplanation(response: ExplainJson, session: CtlSession): string {
  const { next_action: next } = response;
  // Recording how far the standbys have flushed is routine, and explains nothing.
  const nextSteps = next === null || next === "record_flush_lsn" ? [] : [ACTION_DESCRIPTIONS.get(next) ?? next];
  return [
    ...serviceLines(response, session.paint),
    isLeaderless(response)
      ? "Failover is not possible without a Raft leader. Showing this node's last known state."
      : phaseLine(response),
    ...section("Nodes", response.nodes.map(({ text }) => escapeLine(text))),
    ...section("Synchronous replication", response.sync_rules.map(escapeLine)),
    ...section("Findings", response.explanations.map(({ text }) => escapeLine(text))),
    ...section("Next action", nextSteps),
  ].join("\n");
}

/** Explains the whole cluster, or only the member with the ID `node`. */
async function fetchExplanation(session: CtlSession, node: number | null): Promise<WatchOutput> {
  const body = await session.client.call("GET /v1/explain");
  // Without a leader the members' reports are stale, so conclusions from them would mislead.
  const response = isLeaderless(body) ? { ...body, explanations: [], next_action: null } : body;
  if (node === null) return { body, text: formatExplanation(response, session) };

  const concernsNode = ({ node_id }: ExplanationJson): boolean => node_id === node;
  const nodes = response.nodes.filter(concernsNode);
  const findings = response.explanations.filter(concernsNode);
  if (nodes.length === 0) throw notADatabaseNode(node);
  return {
    body: { ...response, nodes, explanations: findings },
    text: [...nodes, ...findings].map(({ text }) => escapeLine(text)),
  };
}

export const EXPLAIN_COMMAND: CliCommand = ctlCommand({
  path: "ctl failover status",
  summary: "Show the failover state, and which nodes can be promoted",
  about: [
    "Shows the state known to the contacted node, and the action it would take next as the Raft leader. With " +
    "NODE, shows only that node.",
  ],
  examples: {
    "pgraft ctl failover status": "Find out why there is no primary",
    "pgraft ctl failover status 3": "Find out why node 3 is not the primary",
  },
  options: { watch: WATCH_OPTION },
  args: { node: OPTIONAL_NODE_ARGUMENT },
  run: ({ options: { watch }, args: { node } }, session) =>
    printOrWatch(session, watch, () => fetchExplanation(session, node)),
});
