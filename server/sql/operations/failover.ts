import { formatLsn } from "../../../base/mod.ts";
import type { HistoryRecord } from "../../../pg/cluster/mod.ts";
import { requireMember } from "../../api/mod.ts";
import {
  explainToJson,
  type HighAvailability,
  memberPostgresToJson,
  switchOver,
  syncToJson,
  withRequestDeadline,
} from "../../postgres/mod.ts";
import { Problem } from "../../request/mod.ts";
import { requireNumberArgument } from "../arguments.ts";
import type { BridgeContext, BridgeOperation } from "../context.ts";
import { isoTime } from "../iso_time.ts";
import { memberDisplayName } from "./state.ts";

/** Returns the high availability service. Throws until the node runs as a member. */
export function requireBridgeHa({ node }: BridgeContext): HighAvailability {
  const ha = node.ha();
  if (ha) return ha;
  throw new Problem(
    "no_quorum",
    node.waitingFor() ?? "The node has not joined the cluster yet",
  );
}

function recordRow(record: HistoryRecord): Record<string, unknown> {
  return {
    epoch: record.epoch,
    kind: record.kind,
    reason: record.reason,
    detail: record.detail,
    from_id: record.from,
    to_id: record.to,
    timeline: record.timeline,
    start_lsn: formatLsn(record.startLsn),
    why: record.why,
    lost_at: isoTime(record.lostAtMs),
    detected_at: isoTime(record.detectedAtMs),
    granted_at: isoTime(record.grantedAtMs),
    promoted_at: isoTime(record.promotedAtMs),
    opened_at: isoTime(record.openedAtMs),
    gap_ms: record.gapMs === null ? null : Math.round(record.gapMs),
  };
}

function explain(context: BridgeContext): unknown {
  const { findings, members } = explainToJson(
    requireBridgeHa(context),
  );
  return [...findings, ...members].map(({ member, code, text }) => ({
    member,
    code,
    explanation: text,
  }));
}

function replication(context: BridgeContext): unknown {
  const ha = requireBridgeHa(context);
  const sync = syncToJson(ha)?.standbys;
  const ids = Array.isArray(sync) ? sync : [];
  return [...ha.state().members.keys()].map((id) => {
    const postgres = memberPostgresToJson(ha, id);
    const report = ha.reports.report(id);
    return {
      node_id: id,
      name: memberDisplayName(context, id),
      role: postgres?.role,
      state: postgres?.state,
      epoch: report?.position?.epoch ?? 0,
      upstream: report?.following?.upstream ?? null,
      lsn: postgres?.lsn ?? null,
      replay_lsn: report && report.replayLsn > 0
        ? formatLsn(report.replayLsn)
        : null,
      lag_bytes: postgres?.lag_bytes ?? null,
      sync: ids.includes(id),
      streaming: report?.following?.streaming ?? false,
    };
  });
}

/** The operations for switchover, failover history and replication status. */
export const FAILOVER_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_switchover: async (context, args, end) => {
    requireMember(context.node);
    const target = (args[0] ?? null) === null
      ? null
      : requireNumberArgument(args, 0, "target", { min: 1, max: 1000 });
    const { primary, epoch } = await switchOver(
      withRequestDeadline(requireBridgeHa(context), end),
      target,
    );
    return [{ primary_id: primary, epoch }];
  },
  pgraft_explain: explain,
  pgraft_failover_history: (context) =>
    requireBridgeHa(context).state().history.toReversed().map(recordRow),
  replication,
};
