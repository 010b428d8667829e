/**
 * Asynchronous replication (`synchronous_mode = off`): what operators are told about it, and the bound on a forced
 * failover (R30).
 *
 * @module
 */
import { formatRoundedBytes } from "../../../base/mod.ts";
import { type ClusterState, newestConfig } from "../../../pg/cluster/mod.ts";
import type { Observations } from "../../../pg/policy/mod.ts";

export const ASYNCHRONOUS_SUMMARY =
  "Replication is asynchronous: no automatic failover if the primary's machine is lost";

export const ASYNCHRONOUS_DETAIL =
  "With synchronous_mode off, switchover and recovery from a PostgreSQL crash work as usual, but a lost machine is not " +
  "replaced automatically. Power it off, so that it cannot keep accepting writes, then run pgraft ctl failover " +
  "--allow-data-loss. That may lose acknowledged commits, up to maximum_lag_on_failover unless you add --ignore-lag. " +
  "For automatic failover that may lose the last commits, use mode quorum and set synchronous_commit = local for the " +
  "application's role";

const OVERRIDE = "To fail over anyway, add ignore_lag (ctl: --ignore-lag)";

/**
 * Returns why a forced failover could lose more WAL than `maximum_lag_on_failover` allows, or null. The lag is measured
 * against the primary's last report, so WAL written after that report is not included.
 */
export function whyLagIsTooHigh(state: ClusterState, observations: Observations): string | null {
  const { mode, rules } = state;
  const maximumLagBytes = newestConfig(state)?.cluster.maximumLagBytes;
  // The oldest rule belongs to the last primary that accepted writes (R1).
  const [rule] = rules;
  if (mode !== "off" || maximumLagBytes === undefined || !rule) return null;

  const survivors = [...observations].flatMap(([id, { agent, report }]) =>
    agent === "alive" && report?.position ? [{ id, ...report.position }] : []
  );
  if (survivors.some(({ id }) => id === rule.primary.id)) return null;

  const lastReport = observations.get(rule.primary.id)?.asPrimary;
  const comparable = survivors.filter(({ epoch }) => epoch >= rule.epoch);
  if (lastReport?.epoch !== rule.epoch || lastReport.flushLsn === 0 || comparable.length === 0) {
    return `The replication lag is unknown, so maximum_lag_on_failover cannot be checked. ${OVERRIDE}`;
  }

  const lagBytes = lastReport.flushLsn - Math.max(...comparable.map(({ lsn }) => lsn));
  if (lagBytes <= maximumLagBytes) return null;
  return `The most advanced standby is ${formatRoundedBytes(lagBytes)} behind the primary's last reported position, ` +
    `which exceeds maximum_lag_on_failover (${formatRoundedBytes(maximumLagBytes)}). ${OVERRIDE}`;
}
