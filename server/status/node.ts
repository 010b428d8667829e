/**
 * Describes a node's PostgreSQL for `/v1/cluster`. The replicated state says what the node should be, and its agent's
 * last report says what it is. The role and state in the report of an unreachable agent are ignored. For a node that is
 * out of service or at risk, the API shows one reason.
 *
 * @module
 */
import { formatLsn, quoteIdentifier, quoteShellWord } from "../../base/mod.ts";
import {
  type ClusterState,
  currentPrimary,
  type DatabaseNode,
  type MemberTask,
  primaryId,
  type Tags,
} from "../../pg/cluster/mod.ts";
import { type AgentReport, type RoleChange, type TransferProgress, whyUnconfirmed } from "../../pg/policy/mod.ts";
import { memberConfigToJson } from "../ha/config_calls.ts";
import type { Ha } from "../ha/ha.ts";
import { describeTrouble, troubleCodeOf } from "../ha/policy_messages.ts";
import { describeHookFailure } from "../postgres/role_hook.ts";
import { whyUnreachable } from "./fault_tolerance.ts";
import { AGENT_UNREACHABLE_TEXT, type MemberJson, type MemberPostgresJson, type TagsJson } from "./schemas.ts";

/** A member's PostgreSQL for `/v1/cluster`; null for a member without PostgreSQL. */
export function memberPostgresToJson(
  ha: Ha,
  id: number,
): MemberPostgresJson & Pick<MemberJson, "role" | "state" | "tags"> | null {
  const state = ha.state();
  const member = state.members.get(id);
  if (!member) return null;

  const observation = ha.reports.observations().get(id);
  const report = observation?.report ?? null;
  const isAlive = observation?.agent === "alive";
  // A standby's claim to be streaming is accepted unless its upstream's report contradicts it.
  const isContradicted = whyUnconfirmed(ha.reports.observations(), id) !== null;
  const following = isAlive && !isContradicted ? report?.following : null;
  const trouble = troubleOf(ha, id);
  return {
    role: isAlive ? roleOf(state, member, report) : "none",
    state: serverStateOf(ha, id),
    host: member.host,
    port: member.port,
    postgresql_version: report?.version ?? member.version,
    timeline: report?.timeline ?? 0,
    lsn: report?.position ? formatLsn(report.position.lsn) : null,
    lag_bytes: lagOf(ha, report),
    replay_lag_bytes: replayLagOf(report),
    upstream_id: following?.streaming ? following.upstream : null,
    open: acceptsClients(report),
    sync_waiters: report?.primary?.syncWaiters ?? 0,
    status_message: trouble?.text ?? null,
    status_code: trouble?.code ?? null,
    transfer_progress: cloneProgressToJson(ha, report?.copy),
    warming: ha.node.providers.warmingOf(id),
    maintenance: member.maintenance,
    leaving: member.leaving,
    task: member.task ? taskToJson(member.task) : null,
    config: memberConfigToJson(report?.config),
    role_change: roleChangeToJson(report?.roleChange),
    tags: tagsToJson(member.tags),
  };
}

function serverStateOf({ node, reports }: Ha, id: number): MemberJson["state"] {
  const observations = reports.observations();
  const observation = observations.get(id);
  if (observation?.agent !== "alive") {
    // If the member is this node, it is evidently up, and its agent has just not reported yet.
    const isLocalMember = id === node.id && node.stage !== "removed";
    return isLocalMember ? "starting" : "stopped";
  }

  // A standby counts as streaming only while the primary receives its confirmations.
  if (whyUnconfirmed(observations, id)) return "running";
  const { report } = observation;
  // A node can seal without a running server. If that server cannot start, the node is not merely waiting.
  if (report?.state === "sealed" && report.role === "none" && report.trouble?.kind === "error") return "failed";
  return report ? apiStateOf(report) : "starting";
}

/** The API's name for the state that an agent reports. */
export function apiStateOf({ state }: Pick<AgentReport, "state">): MemberJson["state"] {
  return state === "sealed" ? "waiting" : state;
}

/** Whether a primary is open and clients can log in there. */
export function acceptsClients(report: AgentReport | null): boolean {
  return report?.primary?.open === true && report.loginsRefused === undefined;
}

/** The progress of a member's clone; null if none is running. */
function cloneProgressToJson(
  { node }: Ha,
  progress: TransferProgress | undefined,
): MemberPostgresJson["transfer_progress"] {
  if (!progress) return null;

  const { source, doneBytes, sentBytes = doneBytes, totalBytes, leftMs } = progress;
  return {
    source: source.kind === "archive" ? "the archive" : node.nameOf(source.id),
    done_bytes: doneBytes,
    sent_bytes: sentBytes,
    total_bytes: totalBytes,
    remaining_ms: leftMs,
  };
}

/** Describes a task that was requested of a member, such as a restart. */
export function taskToJson({ number, kind, atMs, outcome }: MemberTask): NonNullable<MemberPostgresJson["task"]> {
  const task = { number, kind, at_ms: atMs };
  if (outcome === null) return { ...task, state: "running", reason: "" };
  return { ...task, state: outcome.done ? "done" : "refused", reason: outcome.why ?? "" };
}

/** Describes the latest run of the `on_role_change` hook; null if it has not run. */
export function roleChangeToJson(change: RoleChange | undefined): MemberPostgresJson["role_change"] {
  if (change === undefined) return null;
  const { role, state, exitCode, atMs, tookMs, said } = change;
  const isRunningOrSucceeded = state === "running" || (state === "done" && exitCode === 0);
  return {
    role,
    state,
    exit_code: exitCode,
    at_ms: atMs,
    duration_ms: tookMs,
    stderr: said,
    error: isRunningOrSucceeded ? null : describeHookFailure(change),
  };
}

export function tagsToJson({ failoverPriority, cascadeFrom, ...flags }: Tags): TagsJson {
  return { ...flags, failover_priority: failoverPriority, cascade_from: cascadeFrom };
}

/** A server counts as primary only if it runs as one and the replicated state names it. */
function roleOf(state: ClusterState, { id }: DatabaseNode, report: AgentReport | null): MemberJson["role"] {
  if (!report) return "none";

  const isChosenPrimary = primaryId(state) === id;
  if (report.role === "primary") return isChosenPrimary ? "primary" : "none";
  return report.role;
}

/** How much of the primary's WAL a member has not received, in bytes; null if either position is unknown. */
export function lagOf(ha: Ha, report: AgentReport | null): number | null {
  const primary = currentPrimary(ha.state());
  if (!primary) return null;

  const flushLsn = ha.reports.report(primary.id)?.primary?.flushLsn;
  if (flushLsn === undefined || !report?.position) return null;
  // The standby's report may be newer than the primary's, and so appear to be ahead.
  return Math.max(0, flushLsn - report.position.lsn);
}

/** How much WAL a standby has received but not replayed, in bytes; null for other nodes. */
export function replayLagOf(report: AgentReport | null): number | null {
  return report?.role === "standby" && report.position ? Math.max(0, report.position.lsn - report.replayLsn) : null;
}

const STALLED_TEXT =
  "The standby is not confirming WAL to the primary: its WAL receiver, its disk or the network is stalled";

interface MemberTrouble {
  readonly code: NonNullable<MemberPostgresJson["status_code"]>;
  readonly text: string;
}

/**
 * Returns what is wrong with a node, or what it is waiting for; null if there is nothing. The first match wins:
 *
 * 1. Its agent is unreachable, so its last report cannot be trusted.
 * 2. Its agent reports a fault or a wait.
 * 3. Other nodes observe a fault.
 * 4. It works, but a failover would lose rows of a subscription.
 */
function troubleOf(ha: Ha, id: number): MemberTrouble | null {
  const observations = ha.reports.observations();
  const observation = observations.get(id);
  if (observation?.agent !== "alive") {
    // The node that answers this request cannot be unreachable. Its agent has no current report.
    if (id === ha.node.id) {
      return { code: "error", text: "pgraft has no current status for this node and is waiting for a quorum" };
    }
    return { code: "unreachable", text: AGENT_UNREACHABLE_TEXT };
  }

  const { report } = observation;
  if (report?.trouble) return { code: troubleCodeOf(report), text: describeTrouble(ha.state(), id, report.trouble) };

  // The node's own agent sees no fault, but the other nodes may.
  if (whyUnconfirmed(observations, id) === "stalled") return { code: "error", text: STALLED_TEXT };
  const unreachable = whyUnreachable({ observations, nameOf: ha.node.nameOf }, id);
  if (unreachable !== null) return { code: "error", text: unreachable };

  const unsafeSubscriptions = subscriptionTrouble(ha.state(), report);
  return unsafeSubscriptions === null ? null : { code: "error", text: unsafeSubscriptions };
}

/**
 * Names the subscriptions that could lose rows in a failover, and the command that fixes them; null for none.
 *
 * A subscription has its own `synchronous_commit`, which is off by default. It then confirms rows to its publisher
 * that only the primary has (T40 in docs/internals/rules.md).
 */
function subscriptionTrouble({ members }: ClusterState, report: AgentReport | null): string | null {
  const canFailOver = members.size >= 2;
  if (!canFailOver) return null;

  const unsafe = report?.unsafeSubscriptions ?? [];
  // A command connects to one database, so the others are reported once the first is fixed.
  const database = unsafe[0]?.database;
  if (database === undefined) return null;

  const names = unsafe.filter((subscription) => subscription.database === database).map(({ name }) =>
    quoteIdentifier(name)
  );
  const sql = names.map((name) => `alter subscription ${name} set (synchronous_commit = on)`).join("; ");
  return `The subscription ${names.join(", ")} confirms rows to its publisher before a standby has them, ` +
    "so a failover would lose rows without an error. " +
    `Run on this node: pgraft ctl sql query -d ${quoteShellWord(database)} ${quoteShellWord(sql)}`;
}
