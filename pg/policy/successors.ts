/**
 * Decides whether a failover would help a primary that has failed. It terminates every session, so a primary that is
 * still alive is replaced only if another node can do better (R39, R49).
 *
 * @module
 */
import {
  bindingRules,
  type ClusterState,
  type DatabaseNode,
  type DataDirId,
  dataDirIdOf,
  type EpochEndReason,
  isSameDataDir,
  mayBePromoted,
  type MemberId,
  newestGrant,
  type SealedAt,
  uncoveredRules,
} from "../cluster/mod.ts";
import { failuresSinceOpening } from "./candidates.ts";
import { currentReport, type Observations, type PolicyInput, type PrimaryAssessment } from "./decision.ts";
import type { PrimaryFailure } from "./report/health.ts";

/** The failures in which the primary's machine and its PostgreSQL are alive. */
const ALIVE_REASONS: readonly EpochEndReason[] = ["postmaster_hung", "system_error", "unreachable", "disk_full"];
/** How often one node is replaced for the same failure before it stays, whatever the others could do (R49). */
const MAX_FAILED_TAKEOVERS = 3;

/** Returns `loss` if the primary should be replaced, or a `watch` assessment that says why it stays. */
export function assessReplacement(
  state: ClusterState,
  primary: DataDirId,
  input: PolicyInput,
  loss: Extract<PrimaryAssessment, { kind: "lost" }>,
): PrimaryAssessment {
  const successors = successorsOf(state, primary, input).filter(({ id }) => {
    const hasSystemError = input.observations.get(id)?.report?.hasSystemError;
    // A standby that has not been checked yet may share the primary's error (R9).
    return loss.reason === "system_error" ? hasSystemError === false : !hasSystemError;
  });
  const hasSuccessor = successors.length > 0;
  // This comes first: if every node fails in the same way, having a successor does not help.
  if (isFailoverFutile(state, primary, successors, input, loss)) {
    return { kind: "watch", why: "others_failed", failure: loss };
  }

  const stays: PrimaryAssessment = { kind: "watch", why: "no_successor", failure: loss };
  // A winner that cannot open can still seal, which covers the rules. So only a successor is needed.
  if (loss.reason === "open_failed") return hasSuccessor ? loss : stays;
  // A primary that is down has no sessions that a failover could interrupt.
  if (!ALIVE_REASONS.includes(loss.reason)) return loss;
  // A live primary may recover, so it is stopped only if the failover can finish. Mode `off` has no synchronous
  // standbys, and relies on the seal of the primary's own agent (R30).
  const canCover = state.mode === "off" || couldCoverWithout(state, primary, input.observations);
  return hasSuccessor && canCover ? loss : stays;
}

/** The standbys that could be promoted now. */
export function successorsOf(state: ClusterState, primary: DataDirId, { observations }: PolicyInput): DatabaseNode[] {
  return [...state.members.values()].filter((member) => {
    const report = currentReport(observations, member.id);
    if (member.id === primary.id || !mayBePromoted(member) || report?.role !== "standby") return false;
    // `isKept` marks a standby that is held for an operator, because it has WAL that its primary lost (R38).
    return report.position !== null && !report.isKept;
  });
}

/**
 * Whether the cause seems to be in the replicated data, such as a revoked login right, so that any node would fail. The
 * signs are that, since the last opening, all successors have failed in the same way, or this node has failed before
 * and was chosen again (R49).
 */
function isFailoverFutile(
  state: ClusterState,
  primary: DataDirId,
  successors: readonly DatabaseNode[],
  { observations }: PolicyInput,
  failure: PrimaryFailure,
): boolean {
  if (failure.reason !== "open_failed" && failure.reason !== "unreachable") return false;
  const similar = failuresSinceOpening(state).filter(({ reason, cause }) =>
    reason === failure.reason && cause === failure.cause
  );
  const failuresOf = (id: MemberId): number => similar.filter(({ from }) => from === id).length;
  const haveAllFailed = successors.length > 0 && successors.every(({ id }) => failuresOf(id) > 0);

  // It may have won again only because the untried nodes could not cover the rules yet, so it yields when they can.
  // A node in crash recovery does not count: it would seal too late, and use up the attempts.
  const untried = observations.entries().filter(([id, { report }]) =>
    report?.role === "standby" && failuresOf(id) === 0
  );

  // A promoted winner does not yield again, because that would discard an operator's repair.
  const mayYield = !newestGrant(state)?.promoted && couldCoverWithout(state, primary, new Map(untried));
  const maxFailures = mayYield ? MAX_FAILED_TAKEOVERS : 1;
  const isExhausted = failuresOf(primary.id) >= maxFailures;
  return isExhausted || haveAllFailed;
}

/**
 * Whether the live members could cover every sync rule without the primary. If they cannot, as with k = 0, an attempt
 * would stop writes and produce no new primary (R6).
 */
export function couldCoverWithout(state: ClusterState, primary: DataDirId, observations: Observations): boolean {
  const seals: SealedAt[] = [];
  for (const { id } of state.members.values()) {
    const report = currentReport(observations, id);
    const dataDir = dataDirIdOf(state, id);
    if (!dataDir || isSameDataDir(dataDir, primary)) continue;
    // A report about a different data directory says nothing about the one that the rules name.
    if (report?.incarnation !== dataDir.incarnation) continue;
    const { position, followed } = report;
    if (position !== null) {
      seals.push({ ...dataDir, position });
    } else if (followed !== undefined) {
      // Even without a position, it is known to have confirmed no commit in the epochs after `followed` (R2).
      seals.push({ ...dataDir, position, followed });
    }
  }
  // At least one member needs usable data, or nobody could be promoted.
  if (seals.every(({ position }) => position === null)) return false;
  const binding = { ...state, rules: bindingRules(state) };
  return uncoveredRules(binding, seals).length === 0;
}
