/**
 * Waits for the outcome of a switchover or a manual failover, and checks that it is what the operator asked for.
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

/** Throws if the old primary has won again. The caller may be about to stop that node, and must not see a success. */
export function refuseSamePrimary(
  state: ClusterState,
  oldEpoch: Epoch,
  { primary }: Pick<PrimaryChangeResult, "primary">,
): void {
  const [first, ...later] = state.history.filter(({ epoch }) => epoch > oldEpoch);
  if (first?.from !== primary) return;

  const nodeName = (id: MemberId): string => nameOf(state, id);
  const why = later.map(({ detail }) => describeEpochEnd(detail, nodeName)).join(". ") ||
    describeWinner(first.why, nodeName);
  throw new Problem("conflict", `No standby took over, and ${nodeName(primary)} is the primary again: ${why}`);
}

/** Waits until an epoch after `oldEpoch` is open, or the switchover is cancelled. */
export async function waitForNewPrimary(
  ha: Ha,
  oldEpoch: Epoch,
  target: MemberId | null,
): Promise<PrimaryChangeResult> {
  const isOver = ({ phase }: ClusterState): boolean =>
    phase.kind === "open" && (phase.epoch > oldEpoch || phase.switchover === null);
  await waitForClusterState(ha, CHANGE_TIMEOUT_MS, isOver);
  // Extend the wait by the time that the routers may need to move their sessions, which grows with their number.
  const state = await waitForClusterState(ha, routerPatienceMs(ha.reports.observations()), isOver);
  const { phase } = state;
  const primary = primaryId(state);
  if (phase.kind !== "open" || !isOver(state)) {
    throw new Problem("outcome_unknown", "No primary has opened in time; see /v1/explain");
  }
  if (phase.epoch === oldEpoch) {
    throw new Problem("conflict", "The switchover was cancelled before the primary stopped; see /v1/explain");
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
