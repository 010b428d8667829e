import type { ClusterState } from "../cluster/mod.ts";
import { idle, localEpoch } from "./local_copy.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** Plans for data that is one major upgrade behind the cluster, or ahead of it. Returns null for other data. */
export function planUpgrade(
  state: ClusterState,
  view: LocalView,
): AgentStep | null {
  const { data, server } = view;
  if (data.kind !== "present") return null;
  const { systemId, origin } = data;
  if (systemId === state.formerSystemId) {
    const why =
      "The cluster has a newer major version of PostgreSQL: set bin_dir in [postgresql] to it, and restart this node";
    return server.kind === "stopped"
      ? idle(why)
      : { kind: "stop", mode: "fast", why };
  }
  if (origin === undefined || origin.systemId !== state.systemId) return null;
  const active = localEpoch(state, view);
  if (active?.phase.epoch !== origin.epoch) {
    return idle(
      "The cluster went on without this node's upgrade: put the old data directory back, as docs/upgrade.md describes",
    );
  }
  const primary = active.grant.winner;
  return {
    kind: "propose",
    command: { type: "upgraded", primary, origin, systemId },
  };
}
