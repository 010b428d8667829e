import {
  type ClusterState,
  type MemberId,
  newestConfig,
} from "../../../pg/cluster/mod.ts";
import type { Observations } from "../../../pg/policy/mod.ts";

/** For each member, the versions of the configuration whose pg_hba rules it may apply; 0 stands for a node's file. */
export type MemberHbaVersions = Readonly<Record<MemberId, readonly number[]>>;

/**
 * Finds the rules that a client must pass on each member: the set that the member has reported, and the newest set,
 * which it may load at any moment. A member is left out while this node does not know the version that it reported.
 *
 * @param state The replicated state.
 * @param seen The agents' last reports.
 */
export function hbaVersionsOf(
  state: ClusterState,
  seen: Observations,
): MemberHbaVersions {
  const newest = newestConfig(state)?.version ?? 0;
  const versions: Record<MemberId, number[]> = {};
  for (const id of state.members.keys()) {
    const report = seen.get(id)?.report;
    const reported = report?.hbaVersion ?? newest;
    // A refused set does not come into force, so it must keep no client out.
    const next = report?.hbaRefusedVersion === newest ? reported : newest;
    const isKnown = reported === 0 ||
      state.configs.some(({ version }) => version === reported);
    if (isKnown) versions[id] = [...new Set([reported, next])];
  }
  return versions;
}

/** Returns the text of each set of the cluster's rules that some member may apply, by version. */
export function hbaTextsOf(
  { configs }: ClusterState,
  versions: MemberHbaVersions,
): ReadonlyMap<number, string> {
  const used = new Set(Object.values(versions).flat());
  return new Map(
    configs.filter(({ version }) => used.has(version)).map((
      { version, hba },
    ) => [
      version,
      hba.map(({ rule }) => rule).join("\n"),
    ]),
  );
}
