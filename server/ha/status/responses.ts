/**
 * Builds the PostgreSQL parts of `/v1/cluster` and `/v1/explain`. The replicated state says what each node should be,
 * and its agent's last report says what it is. The role and state in the report of an unreachable agent are ignored.
 *
 * @module
 */
import { formatLsn, quoteIdentifier, quoteShellWord } from "../../../base/mod.ts";
import {
  type ClusterState,
  currentPrimary,
  type DatabaseNode,
  type MemberTask,
  newestGrant,
  newestRule,
  primaryId,
  type Tags,
} from "../../../pg/cluster/mod.ts";
import {
  type AgentReport,
  countLocalMembers,
  type RoleChange,
  type TransferProgress,
  whyUnconfirmed,
} from "../../../pg/policy/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { RouteCall } from "../../platform/http/route.ts";
import { UNCONFIRMED_REASONS, whyUnreachable } from "../availability/service.ts";
import type { Ha } from "../ha.ts";
import { memberConfigToJson } from "../member_settings.ts";
import { describeRule } from "../messages/history.ts";
import { explainFinding } from "../messages/policy.ts";
import { describeTrouble, troubleCodeOf } from "../messages/trouble.ts";
import { describeHookFailure } from "../postgres/role_hook.ts";
import {
  AGENT_UNREACHABLE_TEXT,
  type ClusterJson,
  type ExplainJson,
  type MemberJson,
  type MemberPostgresJson,
  type TagsJson,
} from "../schemas.ts";
import { explainMembers } from "./explain_members.ts";

/** The open primary for `/v1/cluster`; null if there is none. */
export function primaryToJson(ha: Ha): ClusterJson["primary"] {
  const state = ha.state();
  const grant = newestGrant(state);
  const primary = currentPrimary(state);
  if (state.phase.kind !== "open" || !grant || !primary) return null;

  const report = ha.reports.report(primary.id);
  return {
    id: primary.id,
    epoch: grant.epoch,
    timeline: grant.timeline,
    lsn: formatLsn(report?.primary?.flushLsn ?? grant.startLsn),
  };
}

/** The sync rule for `/v1/cluster`; null if there is none. */
export function syncToJson(ha: Ha): ClusterJson["sync"] {
  const state = ha.state();
  const rule = newestRule(state);
  if (!rule) return null;
  return {
    mode: state.mode,
    standbys: rule.standbys.map(({ id }) => id).toSorted((a, b) => a - b),
    required: rule.required,
    degraded: state.mode !== "off" && rule.required === 0 && countLocalMembers(state) > 1,
  };
}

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
  const unconfirmed = whyUnconfirmed(ha.reports.observations(), id);
  const { trouble, code } = troubleOf(ha, id);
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
    upstream_id: isAlive && !unconfirmed && report?.following?.streaming ? report.following.upstream : null,
    open: acceptsClients(report),
    sync_waiters: report?.primary?.syncWaiters ?? 0,
    trouble,
    trouble_code: trouble === null ? null : code,
    copy: cloneProgressToJson(ha, report?.copy),
    maintenance: member.maintenance,
    leaving: member.leaving,
    order: member.task ? taskToJson(member.task) : null,
    config: memberConfigToJson(report?.config),
    role_change: roleChangeToJson(report?.roleChange),
    tags: tagsToJson(member.tags),
  };
}

function serverStateOf({ node, reports }: Ha, id: number): MemberJson["state"] {
  const observations = reports.observations();
  const observation = observations.get(id);
  if (observation?.agent !== "alive") {
    // This node is evidently up, so its agent has just not reported yet.
    return id === node.id && node.stage !== "removed" ? "starting" : "stopped";
  }

  // A standby counts as streaming only while the primary receives its confirmations.
  if (whyUnconfirmed(observations, id)) return "running";
  return observation.report?.state ?? "starting";
}

/** Returns the most important thing that is wrong with a node. `code` is meaningful only with a text. */
function troubleOf(ha: Ha, id: number): { trouble: string | null; code: MemberPostgresJson["trouble_code"] } {
  const observations = ha.reports.observations();
  const observation = observations.get(id);
  if (observation?.agent !== "alive") {
    return id === ha.node.id
      ? { trouble: "It has just started, and waits for a majority", code: "fault" }
      : { trouble: AGENT_UNREACHABLE_TEXT, code: "silent" };
  }

  const { report } = observation;
  if (report?.trouble) return { trouble: describeTrouble(ha.state(), id, report.trouble), code: troubleCodeOf(report) };
  if (whyUnconfirmed(observations, id) === "stalled") return { trouble: UNCONFIRMED_REASONS.stalled, code: "fault" };
  return {
    trouble: whyUnreachable({ observations, nameOf: ha.node.nameOf }, id) ??
      subscriptionTrouble(ha.state(), report),
    code: "fault",
  };
}

/**
 * Names the subscriptions of one database that could lose rows in a failover, and the command that fixes them (T40).
 */
function subscriptionTrouble({ members }: ClusterState, report: AgentReport | null): string | null {
  const unsafe = report?.unsafeSubscriptions ?? [];
  const database = unsafe[0]?.database;
  if (database === undefined || members.size < 2) return null;

  const names = unsafe.filter((subscription) => subscription.database === database).map(({ name }) =>
    quoteIdentifier(name)
  );
  const sql = names.map((name) => `alter subscription ${name} set (synchronous_commit = on)`).join("; ");
  return `The subscription ${names.join(", ")} confirms rows to its publisher before a standby has them, ` +
    "so a failover would lose rows without an error. " +
    `Run on this node: pgraft ctl query -d ${quoteShellWord(database)} ${quoteShellWord(sql)}`;
}

/** Returns why no client can log in on the primary, or null. */
export function whyPrimaryRefusesLogins(ha: Ha): string | null {
  const id = primaryId(ha.state());
  return ha.reports.report(id)?.loginsRefused ?? null;
}

/** Whether a primary is open and clients can log in there. */
export function acceptsClients(report: AgentReport | null): boolean {
  return report?.primary?.open === true && report.loginsRefused === undefined;
}

/** The progress of a member's clone; null if none is running. */
function cloneProgressToJson({ node }: Ha, copy: TransferProgress | undefined): MemberPostgresJson["copy"] {
  if (!copy) return null;

  const { source, doneBytes, totalBytes, leftMs } = copy;
  return {
    source: source.kind === "archive" ? "the archive" : node.nameOf(source.id),
    done_bytes: doneBytes,
    total_bytes: totalBytes,
    left_ms: leftMs,
  };
}

export function taskToJson({ number, kind, atMs, outcome }: MemberTask): NonNullable<MemberPostgresJson["order"]> {
  const task = { number, kind, at_ms: atMs };
  if (outcome === null) return { ...task, state: "under way", why: "" };
  return { ...task, state: outcome.done ? "done" : "refused", why: outcome.why ?? "" };
}

export function roleChangeToJson(change: RoleChange | undefined): MemberPostgresJson["role_change"] {
  if (change === undefined) return null;
  const { role, state, exitCode, atMs, tookMs, said } = change;
  const isGood = state === "running" || (state === "done" && exitCode === 0);
  return {
    role,
    state,
    exit_code: exitCode,
    at_ms: atMs,
    took_ms: tookMs,
    said,
    trouble: isGood ? null : describeHookFailure(change),
  };
}

export function tagsToJson({ failoverPriority, cascadeFrom, ...flags }: Tags): TagsJson {
  return { ...flags, failover_priority: failoverPriority, cascade_from: cascadeFrom };
}

/** A server counts as primary only if it runs as one and the replicated state names it. */
function roleOf(state: ClusterState, { id }: DatabaseNode, report: AgentReport | null): MemberJson["role"] {
  if (!report) return "none";

  const isGranted = primaryId(state) === id;
  if (report.role === "primary") return isGranted ? "primary" : "none";
  return report.role;
}

/** How far a member is behind the primary, in bytes. */
export function lagOf(ha: Ha, report: AgentReport | null): number | null {
  const primary = currentPrimary(ha.state());
  const flushLsn = ha.reports.report(primary?.id ?? 0)?.primary?.flushLsn;
  if (flushLsn === undefined || !report?.position) return null;
  return Math.max(0, flushLsn - report.position.lsn);
}

/** How much WAL a standby has received but not replayed, in bytes; null for other nodes. */
export function replayLagOf(report: AgentReport | null): number | null {
  return report?.role === "standby" && report.position ? Math.max(0, report.position.lsn - report.replayLsn) : null;
}

/** The service status that a removed node reports. */
export const REMOVED_SERVICE = {
  code: "no_majority",
  writable: false,
  spare_nodes: 0,
  text: "This node was removed or replaced, and does not know how the cluster is",
} as const;

/** The policy's findings and next command (`/v1/explain`). */
export function explainToJson(ha: Ha): Omit<ExplainJson, "service"> {
  const state = ha.state();
  const { input, decision } = ha.policy.evaluate();
  return {
    phase: state.phase.kind,
    epoch: "epoch" in state.phase ? state.phase.epoch : 0,
    paused: state.paused,
    mode: state.mode,
    rules: state.rules.map((rule) => describeRule(rule, ha.node.nameOf)),
    flushed: state.flushed && { epoch: state.flushed.epoch, lsn: formatLsn(state.flushed.lsn) },
    next: decision.command?.type ?? null,
    findings: decision.findings.map((finding) => explainFinding(state, finding)),
    members: explainMembers(state, input),
  };
}

/** Returns the open primary, after a linearizable read. Throws if there is none. */
export async function requirePrimaryId(ha: Ha, call: Pick<RouteCall, "deadline">): Promise<number> {
  const primary = primaryToJson(await ha.confirmedFor(call));
  if (primary) return primary.id;
  throw new Problem("conflict", "No primary is open; pgraft ctl explain says why");
}
