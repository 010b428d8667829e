/**
 * Decides which pg_hba rules a router checks for each server. Servers load a new version of the rules at different
 * moments, so more than one may apply.
 *
 * @module
 */
import { type ClusterState, type MemberId, newestConfig } from "../../pg/cluster/mod.ts";
import type { Observations } from "../../pg/policy/mod.ts";
import type { MemberHbaVersions } from "./data_path/route_table.ts";

/**
 * Finds the rules that a client must pass on each member: the set that the member has reported, and the newest set,
 * which it may load at any moment. A member is left out while this node does not know the version that it reported.
 */
export function hbaVersionsOf(state: ClusterState, observations: Observations): MemberHbaVersions {
  const newest = newestConfig(state)?.version ?? 0;
  const versions: Record<MemberId, number[]> = {};
  for (const id of state.members.keys()) {
    const report = observations.get(id)?.report;
    const reported = report?.hbaVersion ?? newest;
    // A refused set is never applied, so it must keep no client out.
    const next = report?.hbaRefusedVersion === newest ? reported : newest;
    const isKnown = reported === 0 || state.configs.some(({ version }) => version === reported);
    if (isKnown) versions[id] = [...new Set([reported, next])];
  }
  return versions;
}

/** Returns the text of each set of the cluster's rules that some member may apply, by version. */
export function hbaTextsOf({ configs }: ClusterState, versions: MemberHbaVersions): ReadonlyMap<number, string> {
  const used = new Set(Object.values(versions).flat());
  return new Map(
    configs.filter(({ version }) => used.has(version)).map(({ version, hba }) => [
      version,
      hba.map(({ rule }) => rule).join("\n"),
    ]),
  );
}
