/**
 * The SQL counterparts of the API's switchover, explanation, history and replication status.
 *
 * @module
 */
import { formatLsn, isoTime, type NameOf } from "../../../base/mod.ts";
import type { HistoryRecord } from "../../../pg/cluster/mod.ts";
import { describeEpochEnd, describeWinner } from "../../ha/history_messages.ts";
import { switchOver } from "../../operations/switchover.ts";
import { namesIn } from "../../platform/state/member_table.ts";
import { explainToJson } from "../../status/failover.ts";
import { memberPostgresToJson } from "../../status/node.ts";
import { syncToJson } from "../../status/service.ts";
import { requireNumberArgument } from "./call.ts";
import type { BridgeOperation } from "./context.ts";

/** The member IDs that a switchover accepts as its target. */
const TARGET_RANGE = { min: 1, max: 1000 };

/**
 * Describes the start of an epoch. `detail` says why the previous epoch ended, and `selection_reason` how the new
 * primary was chosen. It was appointed at `selected_at`, and began to accept writes at `writable_at`.
 */
function historyRow(record: HistoryRecord, nameOf: NameOf): Record<string, unknown> {
  return {
    epoch: record.epoch,
    kind: record.kind,
    reason: record.reason,
    detail: describeEpochEnd(record.detail, nameOf),
    from_id: record.from,
    to_id: record.to,
    timeline: record.timeline,
    start_lsn: formatLsn(record.startLsn),
    selection_reason: describeWinner(record.why, nameOf),
    writes_stopped_at: isoTime(record.lostAtMs),
    detected_at: isoTime(record.detectedAtMs),
    selected_at: isoTime(record.grantedAtMs),
    promoted_at: isoTime(record.promotedAtMs),
    writable_at: isoTime(record.openedAtMs),
    downtime_ms: record.gapMs === null ? null : Math.round(record.gapMs),
  };
}

/** The operations for switchover, failover history and replication status. */
export const FAILOVER_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_switchover: async (context, args, deadline) => {
    context.node.requireMember();
    // Without a target, the cluster chooses the best standby.
    const hasTarget = (args[0] ?? null) !== null;
    const target = hasTarget ? requireNumberArgument(args, 0, "target", TARGET_RANGE) : null;
    const { primary, epoch } = await switchOver(context.ha.forCall({ deadline }), target);
    return [{ primary_id: primary, epoch }];
  },
  pgraft_explain: (context) => {
    const { explanations: findings, nodes } = explainToJson(context.ha.joined());
    return [...findings, ...nodes].map(({ node_id, code, text }) => ({ node_id, code, explanation: text }));
  },
  pgraft_failover_history: (context) =>
    context.ha.joined().state().history.toReversed().map((record) => historyRow(record, namesIn(context.node.machine))),
  replication: (context) => {
    const ha = context.ha.joined();
    const syncStandbys = syncToJson(ha)?.standbys ?? [];
    return [...ha.state().members.keys()].map((id) => {
      const postgres = memberPostgresToJson(ha, id);
      // The member's last report of its PostgreSQL. Without one, it is shown at epoch 0 and as not streaming.
      const report = ha.reports.report(id);
      return {
        node_id: id,
        name: context.node.nameOf(id),
        role: postgres?.role,
        state: postgres?.state,
        epoch: report?.position?.epoch ?? 0,
        upstream: report?.following?.upstream ?? null,
        lsn: postgres?.lsn ?? null,
        replay_lsn: report && report.replayLsn > 0 ? formatLsn(report.replayLsn) : null,
        lag_bytes: postgres?.lag_bytes ?? null,
        sync: syncStandbys.includes(id),
        streaming: report?.following?.streaming ?? false,
      };
    });
  },
};
