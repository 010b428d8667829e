/**
 * Converts the history of primary changes to API responses.
 *
 * @module
 */
import { formatLsn } from "../../../base/mod.ts";
import type { HistoryRecord } from "../../../pg/cluster/mod.ts";
import type { JsonOf } from "../../platform/http/contract.ts";
import type { Ha } from "../ha.ts";
import { describeDamage, describeEpochEnd, describeLoss, describeRule, describeWinner } from "../messages/history.ts";
import type { HISTORY_RESPONSE, HistoryRecordJson } from "../schemas.ts";

/** The changes of primary, newest first (`/v1/failover/history`). */
export function historyToJson(ha: Ha): JsonOf<typeof HISTORY_RESPONSE> {
  return { history: ha.state().history.toReversed().map((record) => historyRecordToJson(ha, record)) };
}

/**
 * Converts one change of primary. Times are Unix milliseconds, and each phase is the interval between two of them:
 *
 *   lost --detect--> detected --seal--> granted --promote--> promoted --barrier--> barrier --open--> opened
 *
 * Members "seal" by reporting the final end of their WAL, the "grant" names the new primary, and the "barrier" is its
 * first synchronous commit.
 */
export function historyRecordToJson(ha: Ha, record: HistoryRecord): HistoryRecordJson {
  const nodeName = ha.node.nameOf;
  const { lostAtMs, detectedAtMs, grantedAtMs, promotedAtMs, barrierAtMs, openedAtMs } = record;
  return {
    epoch: record.epoch,
    kind: record.kind,
    reason: record.reason,
    detail: describeEpochEnd(record.detail, nodeName),
    from: record.from,
    to: record.to,
    timeline: record.timeline,
    start_lsn: formatLsn(record.startLsn),
    selection_reason: describeWinner(record.why, nodeName),
    overridden_sync_rules: record.gaveUp.map((rule) => describeRule(rule, nodeName)),
    possible_loss: record.possibleLoss && describeLoss(record.possibleLoss),
    damage: describeDamage(record.damage, nodeName) || null,
    // A member without a WAL position is shown with epoch 0 and no LSN.
    sealed: record.sealed.map(({ id, position }) => ({
      id,
      epoch: position?.epoch ?? 0,
      lsn: position ? formatLsn(position.lsn) : null,
    })),
    lost_at_ms: lostAtMs,
    detected_at_ms: detectedAtMs,
    granted_at_ms: grantedAtMs,
    promoted_at_ms: promotedAtMs,
    barrier_at_ms: barrierAtMs,
    opened_at_ms: openedAtMs,
    phases_ms: {
      detect: detectedAtMs - lostAtMs,
      seal: durationMs(detectedAtMs, grantedAtMs),
      promote: durationMs(grantedAtMs, promotedAtMs),
      barrier: durationMs(promotedAtMs, barrierAtMs),
      open: durationMs(barrierAtMs, openedAtMs),
    },
    downtime_ms: record.gapMs,
    discarded_wal: record.givenUp.map(({ mayBeAcknowledged, ...wal }) => ({
      ...wal,
      may_be_acknowledged: mayBeAcknowledged,
    })),
  };
}

/** The time between two steps; null until both have happened. */
function durationMs(from: number | null, to: number | null): number | null {
  return from === null || to === null ? null : to - from;
}
