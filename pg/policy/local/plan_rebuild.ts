/**
 * Plans the rewind or clone of a data directory that cannot follow the primary as it is (R29). Both destroy WAL, so
 * they wait until the new primary is known to be a usable source. A clone also waits until no commit depends on the old
 * data (R4).
 *
 * @module
 */
import { type ClusterState, type DataDirId, dataDirIdOf, hasDataDir, newestRule } from "../../cluster/mod.ts";
import { type ActiveEpoch, assessDiscard } from "./local_data.ts";
import { dueTask, isReinitDue } from "./plan_tasks.ts";
import { type AgentStep, awaitJob, type DivergedWal, idle } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** Rewinds diverged WAL, or clones if a rewind is impossible. */
export function planRewind(state: ClusterState, active: ActiveEpoch, view: LocalView, lost: DivergedWal): AgentStep {
  const { phase: { epoch }, grant } = active;
  if (!grant.promoted) return idle("awaits_promotion");
  if (!view.rejoin.canRewind || view.rejoin.rewindFailed === epoch) return planClone(state, active, view, lost);

  const source = grant.winner.id;
  if (view.peers.isShutOut) return idle({ kind: "shut_out", member: source });
  // Before the source's first checkpoint, pg_rewind may wrongly find nothing to do (T17).
  return view.peers.source === "checkpointed"
    ? { kind: "rewind", epoch, source, lost }
    : { kind: "await_checkpoint", source };
}

/** The clone step, or what it has to wait for. `lost` is the diverged WAL that it discards. */
export function planClone(
  state: ClusterState,
  { phase: { kind, epoch }, grant }: ActiveEpoch,
  view: LocalView,
  lost: DivergedWal | null = null,
): AgentStep {
  if (isNeededBySyncRule(state, view)) return { kind: "await_leave" };
  if (!grant.promoted) return idle("awaits_promotion");
  const source = grant.winner.id;
  // A dead primary cannot be cloned, and as long as this data directory is intact it can still be sealed.
  if (view.peers.source === "unheard") return idle({ kind: "source_unheard", member: source });

  const { data } = view;
  if (data.kind === "unusable" && data.barsClone) return idle({ kind: "error", text: data.why });
  if (view.peers.isShutOut) return idle({ kind: "shut_out", member: source });
  // A clone that began before the task would not count for it, and be followed by another.
  if (isReinitDue(state, view) && dueTask(state, view)) return awaitJob("clone");

  const clone = { kind: "clone", epoch, source, lost } as const;
  const mayDiscard = view.rejoin.reinit === "discard_old_data" && kind === "open" &&
    assessDiscard(state, view, epoch) === "safe";
  return mayDiscard ? { ...clone, discards: true } : clone;
}

/**
 * Whether a sync rule of this epoch names the data directory that a clone would discard (R4). There are two exceptions.
 * Before the barrier no commit of this epoch was acknowledged, and this member may be the only one that can confirm the
 * barrier (R21). And if the newest rule omits the data directory but cannot be met without this member, it would never
 * pass its barrier and retire the older rules. Those stay in effect, covered only by the primary, until the new data
 * directory is registered.
 */
function isNeededBySyncRule(state: ClusterState, view: LocalView): boolean {
  const { phase, rules } = state;
  const registered: DataDirId | null = dataDirIdOf(state, view.id);
  if (phase.kind !== "open" || !registered) return false;

  const newest = newestRule(state);
  const isLeftOut = newest !== null && !hasDataDir(newest.standbys, registered);
  if (isLeftOut && newest.standbys.length < newest.required) return false;
  if (isLeftOut && view.elapsed.ruleMs >= view.deadlines.retireMs) return false;
  return rules.some(({ epoch, standbys }) => epoch === phase.epoch && hasDataDir(standbys, registered));
}
