/**
 * The preflight check that bounds the data loss of a forced failover under asynchronous replication. The primary
 * then acknowledges commits alone, so those that no standby has received are lost (R30 in docs/internals/rules.md).
 *
 * @module
 */
import { formatRoundedBytes } from "../../../base/mod.ts";
import { type ClusterState, newestConfig } from "../../../pg/cluster/mod.ts";
import type { Observations } from "../../../pg/policy/mod.ts";

const OVERRIDE = "To fail over anyway, add ignore_lag (ctl: --ignore-lag)";

/**
 * Returns why a forced failover could lose more WAL than `maximum_lag_on_failover` allows, or null. The lag is measured
 * against the primary's last report, so WAL written after that report is not included.
 */
export function whyLagIsTooHigh(state: ClusterState, observations: Observations): string | null {
  const { mode, rules } = state;
  const maximumLagBytes = newestConfig(state)?.cluster.maximumLagBytes;
  // A sync rule names a primary and its epoch (its numbered tenure). It is kept until a successor accepts writes, so
  // the oldest rule identifies the primary whose commits are at stake.
  const [rule] = rules;
  if (mode !== "off" || maximumLagBytes === undefined || !rule) return null;

  const survivors: { id: number; epoch: number; lsn: number }[] = [];
  for (const [id, { agent, report }] of observations) {
    if (agent === "alive" && report?.position) survivors.push({ id, ...report.position });
  }
  // The old primary still has all of its WAL, so there is no lag to bound.
  if (survivors.some(({ id }) => id === rule.primary.id)) return null;

  const lastReport = observations.get(rule.primary.id)?.asPrimary;
  const isPrimaryLsnKnown = lastReport?.epoch === rule.epoch && lastReport.flushLsn !== 0;
  // An LSN from an earlier epoch may be on a timeline that has diverged.
  const comparable = survivors.filter(({ epoch }) => epoch >= rule.epoch);
  if (!isPrimaryLsnKnown || comparable.length === 0) {
    return `The replication lag is unknown, so maximum_lag_on_failover cannot be checked. ${OVERRIDE}`;
  }

  const lagBytes = lastReport.flushLsn - Math.max(...comparable.map(({ lsn }) => lsn));
  if (lagBytes <= maximumLagBytes) return null;
  return `The most advanced standby is ${formatRoundedBytes(lagBytes)} behind the primary's last reported position, ` +
    `which exceeds maximum_lag_on_failover (${formatRoundedBytes(maximumLagBytes)}). ${OVERRIDE}`;
}
