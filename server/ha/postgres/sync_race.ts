/**
 * Keeps synchronous replication off PostgreSQL releases that, just after their start, can acknowledge a commit without
 * waiting for a standby (R5, T9).
 *
 * @module
 */
import { type ClusterState, nameOf } from "../../../pg/cluster/mod.ts";
import { InstanceError, syncRaceFixedIn } from "../../../pg/instance/mod.ts";
import { Problem } from "../../platform/http/problem.ts";

/** Throws at startup if this node's release is affected, unless replication is asynchronous. */
export function refuseSyncRace(version: string, mode: string): void {
  const fixedIn = syncRaceFixedIn(version);
  if (fixedIn === null || mode === "off") return;
  throw new InstanceError(
    "bad_version",
    `PostgreSQL ${version} can lose acknowledged commits during startup: install ${fixedIn} or later, ` +
      "or set synchronous_mode = off in [cluster]",
  );
}

/** Refuses a request for synchronous replication if any node's release is affected. */
export function refuseSyncRaces(state: ClusterState): void {
  const { members } = state;
  for (const { id, version } of members.values()) {
    const fixedIn = syncRaceFixedIn(version);
    if (fixedIn === null) continue;
    throw new Problem(
      "conflict",
      `${nameOf(state, id)} runs PostgreSQL ${version}, which can lose acknowledged commits during startup; ` +
        `install ${fixedIn} or later on that node first`,
    );
  }
}
