/**
 * The policy's findings in words.
 *
 * @module
 */
import type { NameOf } from "../../../base/mod.ts";
import { type ClusterState, type MemberId, nameOf, primaryId } from "../../../pg/cluster/mod.ts";
import { type PolicyFinding, targetOf } from "../../../pg/policy/mod.ts";
import {
  describeDamage,
  describeEpochEnd,
  describeRule,
  describeUnheard,
  describeWinner,
  formatPosition,
} from "./history.ts";
import { describeLastEvent, describeUpgradeFailure } from "./upgrade.ts";

/** One line of `pgraft ctl explain`. */
export interface Explanation {
  /** Null for the cluster as a whole. */
  readonly member: MemberId | null;
  readonly code: string;
  readonly text: string;
}

/** Explains a finding with the state that the policy was given. */
export function explainFinding(state: ClusterState, finding: PolicyFinding): Explanation {
  const { phase, flushed } = state;
  const named = (id: MemberId): string => nameOf(state, id);
  const list = (ids: readonly MemberId[]): string => ids.map(named).join(", ");
  const name = named("member" in finding ? finding.member : primaryId(state));
  const target = named(phase.kind === "sealing" ? targetOf(phase) ?? 0 : 0);
  const say = (text: string, code: string = finding.kind): Explanation => ({ member: null, code, text });
  const sayOf = (member: MemberId, text: string): Explanation => ({ member, code: finding.kind, text });
  switch (finding.kind) {
    case "fine":
      return say(`${name} says that it serves`);
    case "watch":
      return say(describeWatch(finding, name, named));
    case "lost":
      return say(describeEpochEnd(finding.detail, named), finding.reason);
    case "paused":
      return say("Failover is paused; pgraft ctl resume lets it go on");
    case "crash_loop":
      return say("The primary was lost again and again; the next attempt waits");
    case "upgrade":
      return say(
        finding.failure ? describeUpgradeFailure(finding.failure, named) : describeLastEvent(state.upgrade, named),
      );
    case "no_bootstrap_node":
      return say("No data member with an empty directory has registered yet", "bootstrap");
    case "gathering":
      return say("Waiting for the members to report", "bootstrap");
    case "awaits_adoption":
      return say("Waiting for the member whose database is adopted", "bootstrap");
    case "initializing":
      return say(`${name} makes the database`, "bootstrap");
    case "adopting":
      return say(`${name} has its database adopted`, "bootstrap");
    case "awaits_bootstrap_node":
      return say(`Waiting for ${name}`, "bootstrap");
    case "bootstrap_node_lost":
      return say(`${name} is lost before it made the database`, "bootstrap");
    case "several_databases":
      return say(
        `${list(finding.members)} have a database each, and one can be adopted: move the others away`,
        "bootstrap",
      );
    case "degraded":
      return sayOf(finding.member, `${name} is lost; the primary goes on alone`);
    case "lacks_slots":
      return sayOf(
        finding.member,
        `If ${name} took over now, these logical slots would be lost: ${finding.slots.join(", ")}`,
      );
    case "no_data":
      return say("No sealed member has valid data");
    case "awaits_seals":
      return say(
        "Waiting for the reachable members to seal",
        phase.kind === "sealing" ? phase.attempt.kind : finding.kind,
      );
    case "awaits_target":
      return say("Waiting for the standby that should take over to seal", "planned");
    case "best_copy":
      return say(
        `Waiting for ${target}, which has the best copy. To go on without it: pgraft ctl failover NODE --allow-data-loss`,
      );
    case "restart": {
      const way = state.paused ? "; after pgraft ctl resume, another node may take over" : "";
      return say(`Waiting for ${target} to start again with all of its WAL${way}`);
    }
    case "recovery":
      return say(`${name} has WAL that no running member has, and is still in recovery`);
    case "highest_unreachable":
      return say(`${name} has the highest position, and nobody who may win can get it from there`);
    case "evidence":
      return say(
        `Waiting for the end of WAL on ${list(finding.members)}, which shows whether the old primary has lost any`,
      );
    case "catching_up":
      return sayOf(finding.member, `${name} takes from ${named(finding.source)} what it lacks before it can win`);
    case "catch_up_lost":
      return sayOf(finding.member, `${name} did not get what it lacks from ${named(finding.source)}`);
    case "uncovered": {
      const rules = finding.rules.map((rule) => describeRule(rule, named)).join("; ");
      const missing = finding.missing.length > 0 ? `not sealed yet: ${list(finding.missing)}; and ` : "";
      return say(
        `Epoch ${"epoch" in phase ? phase.epoch : 0} waits until no acknowledged commit can be missing: ` +
          `${missing}what is sealed does not cover ${rules}`,
      );
    }
    case "wal_lost": {
      const holdings = finding.sealed.map(({ id, position }) =>
        `${named(id)} has WAL up to ${formatPosition(position)}`
      );
      return say(sentences(
        "No copy that is here is known to have every acknowledged commit, so all are kept as they are",
        flushed && `Standbys had flushed WAL up to ${formatPosition(flushed)}`,
        `Now ${holdings.join("; ") || "no node has valid data"}`,
        finding.missing.length > 0 && `Start ${list(finding.missing)}, which may have more`,
        "To go on with the best copy and accept the loss: pgraft ctl failover --allow-data-loss",
      ));
    }
    case "chosen":
      return sayOf(finding.member, describeWinner(finding.why, named));
    case "damaged":
      return sayOf(finding.damage.id, describeDamage([finding.damage], named));
  }
}

function sentences(...parts: readonly (string | false | null | undefined)[]): string {
  return parts.filter(Boolean).join(". ");
}

function describeWatch(watch: Extract<PolicyFinding, { kind: "watch" }>, primary: string, named: NameOf): string {
  const what = "failure" in watch
    ? describeEpochEnd(watch.failure.detail, named)
    : describeUnheard(primary, "isGone" in watch && watch.isGone);
  switch (watch.why) {
    case "unreported":
      return `${primary} has not reported yet`;
    case "others_failed":
      return `${what}. Another primary has not helped, so this one stays`;
    case "no_successor":
      return watch.failure.reason === "open_failed" ? what : `${what}, and nobody could take over`;
    case "too_early":
      return `${what} for ${Math.round(watch.silentMs)} ms`;
    case "uncovered":
      return `${what}, and nobody could take over without losing commits`;
    case "no_standby":
      return `${what}, and no standby can be promoted`;
    case "away":
      return `${what}, on purpose`;
    case "flows":
      return `${what}; its write-ahead log flows`;
    case "unseen":
      return `${what}; its write-ahead log is seen by nobody`;
  }
}
