import type { ClusterState } from "../cluster/mod.ts";
import { localEpoch } from "./local_copy.ts";
import type { LocalView } from "./view.ts";

/**
 * Whether the local primary should run a checkpoint on its new timeline, which pg_rewind needs (T17). Normally it
 * opens first, so that clients need not wait. But a member that waits to be rewound may be the only one that can
 * confirm the barrier, so the checkpoint then comes before the opening.
 *
 * @param state The replicated state.
 * @param view The state of the local PostgreSQL.
 * @param isAwaited Whether another member reports that it waits for the checkpoint.
 * @returns Whether to run a checkpoint now.
 */
export function wantsCheckpoint(
  state: ClusterState,
  view: LocalView,
  isAwaited: boolean,
): boolean {
  const { server, saved, rendered, checkpointEpoch } = view;
  const active = localEpoch(state, view);
  if (!active || server.kind !== "primary") return false;
  const { phase: { kind, epoch } } = active;
  if (saved.epoch !== epoch || checkpointEpoch === epoch) return false;
  const isOpen = kind === "open" && rendered.hba === "open";
  return isOpen || isAwaited;
}
