/**
 * Waits for the outcome of a switchover or a manual failover, and checks that it is what the operator asked for.
 *
 * Every change starts a new epoch, the numbered tenure of one primary. It is "open" once that primary accepts clients.
 *
 * @module
 */
import {
  type ClusterState,
  type Epoch,
  type HistoryRecord,
  type MemberId,
  nameOf,
  primaryId,
} from "../../../pg/cluster/mod.ts";
import { routerPatienceMs } from "../../../pg/policy/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { Ha } from "../ha.ts";
import { describeEpochEnd, describeWinner } from "../messages/history.ts";
import { CHANGE_TIMEOUT_MS, waitForClusterState } from "./propose.ts";

/** The result of a switchover or failover. */
export interface PrimaryChangeResult {
  readonly primary: MemberId;
  readonly epoch: Epoch;
  readonly record: HistoryRecord | null;
}

/** Throws if the old primary was chosen again. The caller may be about to stop it, and must not see a success. */
export function refuseSamePrimary(
  state: ClusterState,
  oldEpoch: Epoch,
  { primary }: Pick<PrimaryChangeResult, "primary">,
): void {
  const [first, ...later] = state.history.filter(({ epoch }) => epoch > oldEpoch);
  if (first?.from !== primary) return;

  const nodeName = (id: MemberId): string => nameOf(state, id);
  // Later records say why the successors failed. Without any, the old primary was chosen in the first attempt.
  const failures = later.map(({ detail }) => describeEpochEnd(detail, nodeName)).join(". ");
  const why = failures || describeWinner(first.why, nodeName);
  throw new Problem("conflict", `No standby was promoted, and ${nodeName(primary)} is the primary again: ${why}`);
}

/**
 * Waits until an epoch after `oldEpoch` is open. Call it only after the request has been applied on this node, or the
 * unchanged state would look like a cancellation.
 *
 * @param target The node that must become the primary; null for any.
 * @throws {Problem} On a timeout, if the switchover is cancelled, or if a node other than `target` takes over.
 */
export async function waitForNewPrimary(
  ha: Ha,
  oldEpoch: Epoch,
  target: MemberId | null,
): Promise<PrimaryChangeResult> {
  const isOver = ({ phase }: ClusterState): boolean =>
    phase.kind === "open" && (phase.epoch > oldEpoch || phase.switchover === null);
  await waitForClusterState(ha, CHANGE_TIMEOUT_MS, isOver);
  // Extend the wait by the time that the routers may need to move their sessions, which grows with their number.
  // If the change is over already, this returns immediately.
  const state = await waitForClusterState(ha, routerPatienceMs(ha.reports.observations()), isOver);
  const { phase } = state;
  const primary = primaryId(state);
  if (phase.kind !== "open" || !isOver(state)) {
    throw new Problem(
      "outcome_unknown",
      "Timed out waiting for a primary to accept connections; see pgraft ctl failover status",
    );
  }
  if (phase.epoch === oldEpoch) {
    throw new Problem(
      "conflict",
      "The switchover was canceled before the primary stopped; see pgraft ctl failover status",
    );
  }

  const record = state.history.find(({ epoch }) => epoch === phase.epoch) ?? null;
  if (target !== null && primary !== target) {
    const why = describeWinner(record?.why, ha.node.nameOf);
    throw new Problem(
      "conflict",
      `${ha.node.nameOf(primary)} is the primary now, not ${ha.node.nameOf(target)}: ${why}`,
    );
  }
  return { primary, epoch: phase.epoch, record };
}
