/**
 * Describes the current primary and its synchronous standbys, from the replicated state and the primary's last report.
 *
 * @module
 */
import { formatLsn } from "../../../base/mod.ts";
import { currentPrimary, newestGrant, newestRule, primaryId } from "../../../pg/cluster/mod.ts";
import { countLocalMembers } from "../../../pg/policy/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { RouteCall } from "../../platform/http/route.ts";
import type { Ha } from "../ha.ts";
import type { ClusterJson } from "../schemas.ts";

/** The primary for `/v1/cluster`; null unless one is open, that is, promoted and accepting clients. */
export function primaryToJson(ha: Ha): ClusterJson["primary"] {
  const state = ha.state();
  // The grant is the Raft log entry that chose the primary. Its start LSN stands in until the primary reports.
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

/** Returns the open primary, after a linearizable read. Throws if there is none. */
export async function requirePrimaryId(ha: Ha, call: Pick<RouteCall, "deadline">): Promise<number> {
  const primary = primaryToJson(await ha.confirmedFor(call));
  if (primary) return primary.id;
  throw new Problem("conflict", "No primary is accepting connections; see pgraft ctl failover status");
}

/** How many of which standbys must flush a commit, for `/v1/cluster`; null if that has not been decided yet. */
export function syncToJson(ha: Ha): ClusterJson["sync"] {
  const state = ha.state();
  const rule = newestRule(state);
  if (!rule) return null;

  // Waiting for no standby is normal in asynchronous mode, and for a primary that is alone in its site.
  const shouldWaitForStandby = state.mode !== "off" && countLocalMembers(state) > 1;
  return {
    mode: state.mode,
    standbys: rule.standbys.map(({ id }) => id).toSorted((a, b) => a - b),
    required: rule.required,
    degraded: shouldWaitForStandby && rule.required === 0,
  };
}

/** Returns why no client can log in on the primary, or null. */
export function whyPrimaryRefusesLogins(ha: Ha): string | null {
  const id = primaryId(ha.state());
  return ha.reports.report(id)?.loginsRefused ?? null;
}
