/**
 * Plans the rewind or clone of a data directory that cannot follow the primary as it is (R29). Both destroy WAL, so
 * they wait until the new primary is known to be a usable source. A clone also waits until no commit depends on the old
 * data (R4).
 *
 * A new primary needs a barrier before it opens, and a new sync rule needs one before the older rules are retired.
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
  const { grant } = active;
  const { epoch } = active.phase;
  if (!grant.promoted) return idle("awaits_promotion");
  if (!view.rejoin.canRewind || view.rejoin.rewindFailed === epoch) return planClone(state, active, view, lost);

  const source = grant.winner.id;
  // The source does not accept this node's password yet.
  if (view.peers.isShutOut) return idle({ kind: "shut_out", member: source });
  // Before the source's first checkpoint, pg_rewind may wrongly find nothing to do (T17).
  return view.peers.source === "checkpointed"
    ? { kind: "rewind", epoch, source, lost }
    : { kind: "await_checkpoint", source };
}

/** The clone step, or what it has to wait for. `lost` is the diverged WAL that it discards. */
export function planClone(
  state: ClusterState,
  { phase, grant }: ActiveEpoch,
  view: LocalView,
  lost: DivergedWal | null = null,
): AgentStep {
  if (isNeededBySyncRule(state, view)) return { kind: "await_leave" };
  if (!grant.promoted) return idle("awaits_promotion");
  const source = grant.winner.id;
  // The primary may be dead. The next failover may then need this data directory intact.
  if (view.peers.source === "unheard") return idle({ kind: "source_unheard", member: source });

  const { data } = view;
  if (data.kind === "unusable" && data.barsClone) return idle({ kind: "error", text: data.why });
  if (view.peers.isShutOut) return idle({ kind: "shut_out", member: source });
  // Let the operator's pending reinit start first. A clone that began earlier would not fulfil it, and be repeated.
  if (isReinitDue(state, view) && dueTask(state, view)) return awaitJob("clone");

  const { epoch } = phase;
  const clone = { kind: "clone", epoch, source, lost } as const;
  // The old data is deleted first only on request, and only if a serving primary has all of its WAL.
  const mayDiscard = view.rejoin.reinit === "discard_old_data" && phase.kind === "open" &&
    assessDiscard(state, view, epoch) === "safe";
  return mayDiscard ? { ...clone, discards: true } : clone;
}

/**
 * Whether a clone must wait because a sync rule of this epoch names the old data directory, which may then be the only
 * standby that has some commit (R4).
 */
function isNeededBySyncRule(state: ClusterState, view: LocalView): boolean {
  const { phase, rules } = state;
  const registered: DataDirId | null = dataDirIdOf(state, view.id);
  // Before the opening, no commit of this epoch was acknowledged. Waiting could also deadlock, because this member may
  // be the only one that can confirm the barrier (R21).
  if (phase.kind !== "open" || !registered) return false;

  const newest = newestRule(state);
  const isLeftOut = newest !== null && !hasDataDir(newest.standbys, registered);
  if (isLeftOut) {
    // Only older rules can still name it. If the newest rule cannot pass its barrier without this member, they are
    // never retired. Cloning is still safe: they stay in effect, and the primary has all of their commits.
    const hasTooFewStandbys = newest.standbys.length < newest.required;
    const isRetirementOverdue = view.elapsed.ruleMs >= view.deadlines.retireMs;
    if (hasTooFewStandbys || isRetirementOverdue) return false;
  }
  return rules.some(({ epoch, standbys }) => epoch === phase.epoch && hasDataDir(standbys, registered));
}
