/**
 * Formats the reasons that the failover policy returns with each decision, for `pgraft ctl failover status` and the
 * log. They say what the leader is waiting for, and are unrelated to health findings.
 *
 * An epoch is the tenure of one primary. To end it, the nodes "seal": they stop confirming its commits and report
 * where their WAL ends. The leader then commits a "grant", which names the "winner" as the next primary, and that node
 * "opens" to clients. A "copy" is a node's data directory. The sealed nodes "cover" a synchronous replication rule if
 * every commit acknowledged under it is on one of them.
 *
 * @module
 */
import type { NameOf } from "../../../base/mod.ts";
import { type ClusterState, type MemberId, nameOf, primaryId } from "../../../pg/cluster/mod.ts";
import { type PolicyFinding, targetOf } from "../../../pg/policy/mod.ts";
import {
  describeDamage,
  describeEpochEnd,
  describeLostAgent,
  describeRule,
  describeWinner,
  formatPosition,
} from "./history.ts";
import { describeLastEvent, describeUpgradeFailure } from "./upgrade.ts";

/** One line of `pgraft ctl failover status`. */
export interface Explanation {
  /** Null for the cluster as a whole. */
  readonly member: MemberId | null;
  /** Identifies the reason in the API. It is the finding's kind, unless the case passes another code. */
  readonly code: string;
  readonly text: string;
}

/** Explains a finding with the state that the policy was given. */
export function explainFinding(state: ClusterState, finding: PolicyFinding): Explanation {
  const { phase, flushed } = state;
  const nodeName = (id: MemberId): string => nameOf(state, id);
  const list = (ids: readonly MemberId[]): string => ids.map(nodeName).join(", ");
  // A finding that names no node is about the primary.
  const name = nodeName("member" in finding ? finding.member : primaryId(state));
  // The intended successor. Only "best_copy" and "restart" use it, so the placeholder ID 0 is not shown.
  const target = nodeName(phase.kind === "sealing" ? targetOf(phase) ?? 0 : 0);
  const aboutCluster = (text: string, code: string = finding.kind): Explanation => ({ member: null, code, text });
  const aboutNode = (member: MemberId, text: string): Explanation => ({ member, code: finding.kind, text });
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
      return aboutCluster("Waiting for the node whose existing database will be adopted", "bootstrap");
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
