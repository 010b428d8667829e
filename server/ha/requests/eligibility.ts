/**
 * Whether a node can become the primary at an operator's request. Each function returns the reason why not, or null.
 * These checks only refuse a request early, before the old primary stops; the policy makes the actual choice.
 *
 * @module
 */
import {
  type ClusterState,
  dataDirIdOf,
  type MemberId,
  nameOf,
  primaryId,
  relationTo,
  siteOf,
} from "../../../pg/cluster/mod.ts";
import { isAboutToStream, whyUnconfirmed } from "../../../pg/policy/mod.ts";
import { whyUnreachable } from "../availability/fault_tolerance.ts";
import type { Ha } from "../ha.ts";

/** The maximum lag of a switchover target. The target receives the remaining WAL before its promotion. */
const MAX_TARGET_LAG_BYTES = 16 * 1024 * 1024;

/** Why the operator's own settings keep a member from becoming primary; null if they do not. */
function whyExcludedByOperator(state: ClusterState, id: MemberId): string | null {
  const name = nameOf(state, id);
  const member = state.members.get(id);
  if (!member) return `${name} is not a database node`;
  if (member.tags.nofailover) return `${name} has the nofailover tag`;
  if (member.maintenance) return `${name} is in maintenance`;
  return member.leaving ? `${name} is being removed` : null;
}

/** Why a member cannot become primary, regardless of its WAL position; null if it can. */
export function whyIneligible(ha: Ha, id: MemberId): string | null {
  const state = ha.state();
  const name = ha.node.nameOf(id);
  if (primaryId(state) === id) return `${name} is the primary`;

  const member = state.members.get(id);
  if (member?.isRemote) {
    return `${name} is in another site: to move the primary there, run pgraft ctl switchover --site ${siteOf(member)}`;
  }

  const exclusion = whyExcludedByOperator(state, id);
  if (exclusion !== null) return exclusion;

  const observation = ha.reports.observations().get(id);
  if (observation?.agent !== "alive") return `pgraft on ${name} is not responding`;
  return observation.report === null || !dataDirIdOf(state, id) ? `${name} has no data yet` : null;
}

/** Whether a member could become primary, but does not stream although its PostgreSQL is running or starting. */
export function isReconnecting(ha: Ha, id: MemberId): boolean {
  const report = ha.reports.report(id);
  return whyIneligible(ha, id) === null && report !== null && isAboutToStream(report);
}

/** Why a member can't be switched over to; null when it can. */
export function whyNoSwitchoverTo(ha: Ha, id: MemberId): string | null {
  const state = ha.state();
  const why = whyIneligible(ha, id);
  if (why !== null) return why;

  const name = ha.node.nameOf(id);
  // A node that awaits reinitialization streams until its clone begins, and would then miss the last WAL.
  const task = state.members.get(id)?.task;
  if (task?.kind === "reinit" && task.outcome === null) return `${name} is being reinitialized`;

  const report = ha.reports.report(id);
  if (!report?.following?.streaming || whyUnconfirmed(ha.reports.observations(), id) === "stalled") {
    return `${name} is not streaming`;
  }

  const primaryReport = ha.reports.report(primaryId(state));
  if (primaryReport?.agentRefused) return primaryReport.agentRefused;
  const primaryStatus = primaryReport?.primary;

  // The standby's report may be older than the primary's, which under load would look like lag. So also use the
  // position that the primary has recorded for it. An unknown LSN counts as 0: the standby then appears to lag, while
  // an unknown primary position passes, since the policy compares the final positions before it promotes.
  const confirmed = primaryStatus?.standbys.find(({ copy }) => copy.id === id);
  const standbyLsn = Math.max(confirmed?.flushLsn ?? 0, report.position?.lsn ?? 0);
  const lagBytes = (primaryStatus?.flushLsn ?? 0) - standbyLsn;
  if (lagBytes > MAX_TARGET_LAG_BYTES) return `${name} is ${lagBytes} bytes behind the primary`;

  return whyUnreachable({ observations: ha.reports.observations(), nameOf: ha.node.nameOf }, id);
}

/** Returns why a failover could not promote the node that the operator has named; null if it could. */
export function whyNoFailoverTo(
  ha: Ha,
  id: MemberId,
  { allowDataLoss }: { readonly allowDataLoss: boolean },
): string | null {
  const state = ha.state();
  const observation = ha.reports.observations().get(id);
  const report = observation?.agent === "alive" ? observation.report : null;
  if (!report?.position) return "the node is unreachable or has no valid data";

  const exclusion = whyExcludedByOperator(state, id);
  if (exclusion !== null) return exclusion;

  // The node may have the only copy of commits that the current primary lacks, so it was not rewound.
  if (report.isKept) {
    return allowDataLoss ? null : "this would discard all commits after the end of its WAL. To accept the data loss, " +
      "add allow_data_loss (ctl: --allow-data-loss)";
  }

  // Until a new primary accepts clients (phase "open"), it has acknowledged nothing, so a node whose WAL has diverged
  // from it may still be the best choice.
  const { phase } = state;
  if (phase.kind !== "open") return null;

  const hasDiverged = relationTo(state, report.position, phase.epoch).kind !== "prefix";
  return hasDiverged ? "its WAL has diverged from the primary's; wait until the node is streaming" : null;
}
