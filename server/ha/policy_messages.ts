/**
 * Formats what the leader and the agents are waiting for: the reasons that the failover policy returns with each
 * decision, and the reason in an agent's report why its PostgreSQL is not in service. The latter may be an error, a wait
 * or normal progress.
 *
 * @module
 */
import { formatHostPort, type NameOf } from "../../base/mod.ts";
import { argumentFor, type ClusterState, grantOf, type MemberId, nameOf, primaryId } from "../../pg/cluster/mod.ts";
import { type AgentReport, type NodeCondition, type PolicyFinding, targetOf } from "../../pg/policy/mod.ts";
import {
  describeDamage,
  describeEpochEnd,
  describeLastEvent,
  describeLostAgent,
  describeRule,
  describeUpgradeFailure,
  describeWinner,
  formatPosition,
} from "./history_messages.ts";

/** One line of `pgraft ctl failover status`. */
export interface Explanation {
  /** Null for the cluster as a whole. */
  readonly member: MemberId | null;
  /** Identifies the reason in the API. It is the finding's kind, unless the case passes another code. */
  readonly code: string;
  readonly text: string;
}

/** The API's codes for the policy's findings, where they differ from the policy's own. */
const FINDING_CODES: Partial<Record<PolicyFinding["kind"], string>> = {
  fine: "primary_healthy",
  watch: "failover_deferred",
  awaits_seals: "awaits_wal_positions",
  best_copy: "awaits_most_advanced_node",
  evidence: "awaits_wal_loss_check",
  highest_unreachable: "newest_wal_unreachable",
  uncovered: "commits_may_be_missing",
};

/** Explains a finding with the state that the policy was given. */
export function explainFinding(state: ClusterState, finding: PolicyFinding): Explanation {
  const { phase, flushed } = state;
  const nodeName = (id: MemberId): string => nameOf(state, id);
  const list = (ids: readonly MemberId[]): string => ids.map(nodeName).join(", ");
  // A finding that names no node is about the primary.
  const name = nodeName("member" in finding ? finding.member : primaryId(state));
  // The intended successor. Only "best_copy" and "restart" use it, so the placeholder ID 0 is not shown.
  const target = nodeName(phase.kind === "sealing" ? targetOf(phase) ?? 0 : 0);
  const ownCode = FINDING_CODES[finding.kind] ?? finding.kind;
  const aboutCluster = (text: string, code = ownCode): Explanation => ({ member: null, code, text });
  const aboutNode = (member: MemberId, text: string): Explanation => ({ member, code: ownCode, text });
  switch (finding.kind) {
    // The condition of the current primary.
    case "fine":
      return aboutCluster(`${name} reports that it is operating normally`);
    case "watch":
      return aboutCluster(describeWatch(finding, name, nodeName));
    case "lost":
      return aboutCluster(describeEpochEnd(finding.detail, nodeName), finding.reason);
    case "paused":
      return aboutCluster("Failover is paused; resume it with pgraft ctl failover resume");
    case "crash_loop":
      return aboutCluster("The primary has failed repeatedly; the next failover is delayed");
    case "upgrade":
      return aboutCluster(
        finding.failure
          ? describeUpgradeFailure(finding.failure, nodeName)
          : describeLastEvent(state.upgrade, nodeName),
      );
    // The creation or adoption of the first database.
    case "no_bootstrap_node":
      return aboutCluster("Waiting for a database node with an empty data directory to run initdb", "bootstrap");
    case "gathering":
      return aboutCluster("Waiting for the nodes to report their status", "bootstrap");
    case "awaits_adoption":
      return aboutCluster(
        "Waiting for the node whose existing database will be adopted. Its PostgreSQL must be stopped",
        "bootstrap",
      );
    case "initializing":
      return aboutCluster(`${name} is initializing the database`, "bootstrap");
    case "adopting":
      return aboutCluster(`Adopting the database on ${name}`, "bootstrap");
    case "awaits_bootstrap_node":
      return aboutCluster(`Waiting for ${name}`, "bootstrap");
    case "bootstrap_node_lost":
      return aboutCluster(`${name} became unreachable before initializing the database`, "bootstrap");
    case "several_databases":
      return aboutCluster(
        `${list(finding.members)} each have a database, but only one can be adopted: ` +
          "move the other data directories away",
        "bootstrap",
      );
    // The condition of a standby.
    case "degraded":
      return aboutNode(
        finding.member,
        `${name} is unavailable; the primary is continuing without a synchronous standby`,
      );
    case "lacks_slots":
      return aboutNode(
        finding.member,
        `If ${name} were promoted now, these logical replication slots would be lost: ${finding.slots.join(", ")}`,
      );
    // The choice of the next primary.
    case "no_data":
      return aboutCluster("No promotion candidate has reported a valid data directory");
    case "awaits_seals":
      return aboutCluster(
        "Waiting for the reachable nodes to stop receiving WAL",
        phase.kind === "sealing" ? phase.attempt.kind : finding.kind,
      );
    case "awaits_target":
      return aboutCluster("Waiting for the target standby to report its final WAL position", "planned");
    case "best_copy":
      return aboutCluster(
        `Waiting for ${target}, which has the most recent data. To continue without that node, ` +
          "run pgraft ctl failover NODE --allow-data-loss",
      );
    case "restart": {
      const hint = state.paused ? "; to allow promotion of another node, run pgraft ctl failover resume" : "";
      return aboutCluster(`Waiting for ${target} to restart with all of its WAL${hint}`);
    }
    case "recovery":
      return aboutCluster(`${name} is still in recovery and has WAL that no running node has`);
    case "highest_unreachable":
      return aboutCluster(`${name} has the most recent WAL, but no failover candidate can fetch it from that node`);
    case "evidence":
      return aboutCluster(
        `Waiting for the final WAL position of ${list(finding.members)} to check whether the old primary has lost WAL`,
      );
    case "catching_up":
      return aboutNode(
        finding.member,
        `${name} is fetching missing WAL from ${nodeName(finding.source)} before promotion`,
      );
    case "catch_up_lost":
      return aboutNode(finding.member, `${name} could not fetch missing WAL from ${nodeName(finding.source)}`);
    case "uncovered": {
      const rules = finding.rules.map((rule) => describeRule(rule, nodeName)).join("; ");
      const missing = finding.missing.length > 0 ? `No final WAL position yet from ${list(finding.missing)}. ` : "";
      return aboutCluster(
        "Promotion is blocked because acknowledged commits could be lost. " +
          `${missing}Too few nodes are available from this synchronous replication configuration: ${rules}`,
      );
    }
    case "wal_lost": {
      const holdings = finding.sealed.map(({ id, position }) =>
        `${nodeName(id)} has WAL up to ${formatPosition(position)}`
      );
      return aboutCluster(sentences(
        "No available node is known to have every acknowledged commit, so all data directories are left unchanged",
        flushed && `Standbys had flushed WAL up to ${formatPosition(flushed)}`,
        `Currently, ${holdings.join("; ") || "no node has valid data"}`,
        finding.missing.length > 0 && `Start ${list(finding.missing)}, which may have more WAL`,
        "To promote the most advanced node and accept the data loss, run pgraft ctl failover --allow-data-loss",
      ));
    }
    case "chosen":
      return aboutNode(finding.member, describeWinner(finding.why, nodeName));
    case "damaged":
      return aboutNode(finding.damage.id, describeDamage([finding.damage], nodeName));
  }
}

/** Joins the parts that are present. */
function sentences(...parts: readonly (string | false | null | undefined)[]): string {
  return parts.filter(Boolean).join(". ");
}

/** Says why a primary that appears to have failed is not replaced yet. */
function describeWatch(watch: Extract<PolicyFinding, { kind: "watch" }>, primary: string, nodeName: NameOf): string {
  const symptom = "failure" in watch
    ? describeEpochEnd(watch.failure.detail, nodeName)
    : describeLostAgent(primary, "isGone" in watch && watch.isGone);
  switch (watch.why) {
    case "unreported":
      return `${primary} has not reported its status yet`;
    case "others_failed":
      return `${symptom}. An earlier failover did not fix the problem, so the primary is not replaced`;
    case "no_successor":
      return watch.failure.reason === "open_failed" ? symptom : `${symptom}, and no standby can be promoted`;
    case "too_early":
      return `${symptom} (no response for ${Math.round(watch.silentMs)} ms)`;
    case "uncovered":
      return `${symptom}, and no standby can be promoted without risking data loss`;
    case "no_standby":
      return `${symptom}, and no standby can be promoted`;
    case "away":
      return `${symptom} because it was stopped intentionally`;
    case "flows":
      return `${symptom}, but standbys are still receiving WAL`;
    case "unseen":
      return `${symptom}, and no reachable standby is replicating from that node`;
  }
}

/** The classes of reason that the API and the health rules distinguish. */
export type TroubleCode =
  /** Normal progress, such as a start or a clone. */
  | "in_progress"
  /** An operator has stopped PostgreSQL. */
  | "stopped_by_operator"
  /** PostgreSQL is running, but does not respond. */
  | "postgresql_unresponsive"
  /** Any other reason. */
  | "error";

const PROGRESS_KINDS: readonly NodeCondition["kind"][] = [
  "job",
  "starting",
  "replaying",
  "replay_backlog",
  "fetching_wal",
  "catching_up",
  "awaits_checkpoint",
];

/** Classifies a report. A deliberate stop and normal progress come first, since both explain a lack of response. */
export function troubleCodeOf({ trouble, isUnanswered }: AgentReport): TroubleCode {
  if (trouble?.kind === "kept_stopped") return "stopped_by_operator";
  if (trouble && PROGRESS_KINDS.includes(trouble.kind)) return "in_progress";
  return isUnanswered ? "postgresql_unresponsive" : "error";
}

/** Formats the reason in a report; null if it has none. */
export function troubleTextOf(state: ClusterState, { id, trouble }: AgentReport): string | null {
  return trouble && describeTrouble(state, id, trouble);
}

/** Formats the condition of node `id`, without a final period. */
export function describeTrouble(state: ClusterState, id: MemberId, trouble: NodeCondition): string {
  // The peer that the condition refers to, in the cases that have one.
  const other = "member" in trouble ? nameOf(state, trouble.member) : "";
  switch (trouble.kind) {
    case "no_leader":
      return "Waiting for a Raft leader";
    case "no_database":
      return "Waiting for the bootstrap node to initialize the database";
    case "pledged_ahead":
      return "Waiting to receive the latest primary change from the Raft leader";
    case "no_grant":
      return "The cluster state no longer contains the record of this promotion";
    case "unmanaged_data":
      return "The data directory contains a database that pgraft did not create";
    case "awaits_opening":
      return "Waiting for the primary to accept connections";
    case "start_delayed":
      return "Delaying startup while the new primary is being promoted";
    case "starting":
      return "Waiting for PostgreSQL to accept connections";
    case "recovering_rewind":
      return "Recovering after the rewind";
    case "replay_blocked":
      return "Queries on this standby are blocking WAL replay. Streaming starts only after all local WAL is replayed";
    case "disk_full":
      return "No disk space is left for WAL";
    case "unregistered":
      return "Waiting for the cluster to register this node";
    case "awaits_promotion":
      return "Waiting for the new primary to be promoted";
    case "primary_failed":
      return "The primary has failed; waiting for a failover or restart";
    case "primary_stopped":
      return "PostgreSQL has stopped; waiting for a failover or restart";
    case "no_rule":
      return "Synchronous replication is not configured yet";
    case "fenced":
      return "Rejecting connections: no Raft leader is known and no standby is confirming commits";
    case "no_data":
      return "No valid data directory; cannot take part in the primary change";
    case "sealed_shut_down":
      return "Shut down cleanly; waiting for a primary to be selected";
    case "recovery_delayed":
      return "Delaying crash recovery while the standbys report their final WAL positions";
    case "awaits_last_wal":
      return "Waiting for the remaining WAL from the old primary";
    case "sealed":
      return "Stopped receiving WAL; waiting for a primary to be selected";
    case "removed":
      return "This node was removed from the cluster";
    case "reading_wal":
      return "Reading the local WAL to find its end";
    case "replaying":
      return "Replaying local WAL";
    case "fetching_wal":
      return "Fetching WAL from the archive";
    case "kept_stopped":
      return `Stopped by an operator. To start PostgreSQL, run pgraft ctl node start ${argumentFor(state, id)}`;
    case "error":
      return trouble.text;
    case "job":
      return trouble.job === "clone" ? "Copying the data directory from another node" : `In progress: ${trouble.job}`;
    case "bootstrap":
      return `${other} is initializing the database`;
    case "unreached": {
      const upstream = state.members.get(trouble.member);
      return `Could not connect to PostgreSQL on ${other}${upstream ? ` (${formatHostPort(upstream)})` : ""}`;
    }
    case "source_unheard":
      return `Waiting for ${other} to respond before cloning from it`;
    case "shut_out":
      return `Waiting for ${other} to accept this node's replication role`;
    case "catching_up":
      return `Fetching WAL from ${other}`;
    case "awaits_checkpoint":
      return `Waiting for a checkpoint on ${other} before rewinding this standby`;
    case "foreign_data":
      return `The data directory belongs to another cluster (system identifier ${trouble.systemId}, ` +
        `expected ${state.systemId})`;
    case "replay_backlog":
      return `Replaying ${Math.ceil(trouble.bytes / 2 ** 20)} MB of WAL before streaming can start`;
    case "awaits_standbys":
      return `Waiting for synchronous standbys (${trouble.required} required)`;
    case "keeps_old_version":
      return `Staying on PostgreSQL ${trouble.major} so that the upgrade can be rolled back`;
    case "start_failed":
      return `The standby keeps failing; retrying. ${trouble.text.replace(/\.$/, "")}. Fix the cause, ` +
        `or reinitialize the standby with pgraft ctl node reinit ${argumentFor(state, id)}`;
    case "holds_lost_wal": {
      // The primary that wrote this WAL. The placeholder ID 0 stands in if its grant is no longer retained.
      const writer = nameOf(state, grantOf(state, trouble.position.epoch)?.winner.id ?? 0);
      const argument = argumentFor(state, id);
      return `This node has WAL up to ${formatPosition(trouble.position)}, which is ahead of the former primary. ` +
        `The disk of ${writer} has lost writes, and acknowledged commits may exist only here, ` +
        "so this data directory is left unchanged. Export the data you need through the local socket, " +
        `then run pgraft ctl node reinit ${argument}. ` +
        "To promote this node instead and discard all commits since the failover, " +
        `run pgraft ctl failover ${argument} --allow-data-loss`;
    }
  }
}

export const ASYNCHRONOUS_SUMMARY = "Replication is asynchronous: no automatic failover if the primary's host is lost";

export const ASYNCHRONOUS_DETAIL =
  "With synchronous_mode off, switchover and recovery from a PostgreSQL crash work as usual, " +
  "but there is no automatic failover from a lost host. Power it off so that it cannot keep accepting writes, " +
  "then run pgraft ctl failover --allow-data-loss. This may lose acknowledged commits, " +
  "up to maximum_lag_on_failover unless you add --ignore-lag. " +
  "For automatic failover that may lose the latest commits, " +
  "use quorum mode and set synchronous_commit = local for the application's role";
