import type { ClusterState } from "../../pg/cluster/mod.ts";
import { syncRaceFixedIn } from "../../pg/instance/mod.ts";
import { Problem } from "../request/mod.ts";

/** Throws if a member's PostgreSQL has the startup race that acknowledges commits that no standby has (R5, T9). */
export function refuseSyncRaces({ members }: ClusterState): void {
  for (const { id, version } of members.values()) {
    const fixedIn = syncRaceFixedIn(version);
    if (fixedIn === null) continue;
    throw new Problem(
      "conflict",
      `Node ${id} runs PostgreSQL ${version}, which can lose acknowledged commits at its start; ` +
        `install ${fixedIn} or later there first`,
    );
  }
}
