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
      return aboutCluster(`${name} says that it serves`);
    case "watch":
      return aboutCluster(describeWatch(finding, name, nodeName));
    case "lost":
      return aboutCluster(describeEpochEnd(finding.detail, nodeName), finding.reason);
    case "paused":
      return aboutCluster("Failover is paused; pgraft ctl failover resume lets it go on");
    case "crash_loop":
      return aboutCluster("The primary was lost again and again; the next attempt waits");
    case "upgrade":
      return aboutCluster(
        finding.failure
          ? describeUpgradeFailure(finding.failure, nodeName)
          : describeLastEvent(state.upgrade, nodeName),
      );
    // The creation or adoption of the first database.
    case "no_bootstrap_node":
      return aboutCluster("No data member with an empty directory has registered yet", "bootstrap");
    case "gathering":
      return aboutCluster("Waiting for the members to report", "bootstrap");
    case "awaits_adoption":
      return aboutCluster("Waiting for the member whose database is adopted", "bootstrap");
    case "initializing":
      return aboutCluster(`${name} makes the database`, "bootstrap");
    case "adopting":
      return aboutCluster(`${name} has its database adopted`, "bootstrap");
    case "awaits_bootstrap_node":
      return aboutCluster(`Waiting for ${name}`, "bootstrap");
    case "bootstrap_node_lost":
      return aboutCluster(`${name} is lost before it made the database`, "bootstrap");
    case "several_databases":
      return aboutCluster(
        `${list(finding.members)} have a database each, and one can be adopted: move the others away`,
        "bootstrap",
      );
    // The condition of a standby.
    case "degraded":
      return aboutNode(finding.member, `${name} is lost; the primary goes on alone`);
    case "lacks_slots":
      return aboutNode(
        finding.member,
        `If ${name} took over now, these logical slots would be lost: ${finding.slots.join(", ")}`,
      );
    // The choice of the next primary.
    case "no_data":
      return aboutCluster("No sealed member has valid data");
    case "awaits_seals":
      return aboutCluster(
        "Waiting for the reachable members to seal",
        phase.kind === "sealing" ? phase.attempt.kind : finding.kind,
      );
    case "awaits_target":
      return aboutCluster("Waiting for the standby that should take over to seal", "planned");
    case "best_copy":
      return aboutCluster(
        `Waiting for ${target}, which has the best copy. ` +
          "To go on without it: pgraft ctl failover NODE --allow-data-loss",
      );
    case "restart": {
      const hint = state.paused ? "; after pgraft ctl failover resume, another node may take over" : "";
      return aboutCluster(`Waiting for ${target} to start again with all of its WAL${hint}`);
    }
    case "recovery":
      return aboutCluster(`${name} has WAL that no running member has, and is still in recovery`);
    case "highest_unreachable":
      return aboutCluster(`${name} has the highest position, and nobody who may win can get it from there`);
    case "evidence":
      return aboutCluster(
        `Waiting for the end of WAL on ${list(finding.members)}, which shows whether the old primary has lost any`,
      );
    case "catching_up":
      return aboutNode(
        finding.member,
        `${name} takes from ${nodeName(finding.source)} what it lacks before it can win`,
      );
    case "catch_up_lost":
      return aboutNode(finding.member, `${name} did not get what it lacks from ${nodeName(finding.source)}`);
    case "uncovered": {
      const rules = finding.rules.map((rule) => describeRule(rule, nodeName)).join("; ");
      const missing = finding.missing.length > 0 ? `not sealed yet: ${list(finding.missing)}; and ` : "";
      return aboutCluster(
        `Epoch ${"epoch" in phase ? phase.epoch : 0} waits until no acknowledged commit can be missing: ` +
          `${missing}what is sealed does not cover ${rules}`,
      );
    }
    case "wal_lost": {
      const holdings = finding.sealed.map(({ id, position }) =>
        `${nodeName(id)} has WAL up to ${formatPosition(position)}`
      );
      return aboutCluster(sentences(
        "No copy that is here is known to have every acknowledged commit, so all are kept as they are",
        flushed && `Standbys had flushed WAL up to ${formatPosition(flushed)}`,
        `Now ${holdings.join("; ") || "no node has valid data"}`,
        finding.missing.length > 0 && `Start ${list(finding.missing)}, which may have more`,
        "To go on with the best copy and accept the loss: pgraft ctl failover --allow-data-loss",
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
      return `${primary} has not reported yet`;
    case "others_failed":
      return `${symptom}. Another primary has not helped, so this one stays`;
    case "no_successor":
      return watch.failure.reason === "open_failed" ? symptom : `${symptom}, and nobody could take over`;
    case "too_early":
      return `${symptom} for ${Math.round(watch.silentMs)} ms`;
    case "uncovered":
      return `${symptom}, and nobody could take over without losing commits`;
    case "no_standby":
      return `${symptom}, and no standby can be promoted`;
    case "away":
      return `${symptom}, on purpose`;
    case "flows":
      return `${symptom}; its write-ahead log flows`;
    case "unseen":
      return `${symptom}; its write-ahead log is seen by nobody`;
  }
}
