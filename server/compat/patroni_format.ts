import { type JobAction, SCHEDULE, type ScheduledJob } from "../ha/requests/jobs.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import type { LocalNode } from "../platform/local_node.ts";
import type { CollectedMetric, MetricSample } from "../platform/observe/metrics.ts";
import type { PATRONI_CLUSTER_RESPONSE, PATRONI_NODE_RESPONSE } from "./schemas.ts";

/** Writes a time with a numeric zone, which Python before 3.11 needs. */
export function formatPatroniTime(atMs: number, separator = "T"): string {
  return new Date(atMs).toISOString().replace("T", separator).replace("Z", "+00:00");
}

/** The next scheduled switchover, or restart of only this member. Patroni's clients know no rolling restart. */
function nextScheduledJob(
  { machine }: LocalNode,
  kind: JobAction["kind"],
  id: number,
): ScheduledJob | undefined {
  return machine.get(SCHEDULE).filter(({ state, atMs, action }) =>
    state === "waiting" && atMs !== null && action.kind === kind &&
    (action.kind === "switchover" || action.kind === "restart" && action.nodes?.length === 1 && action.nodes[0] === id)
  ).toSorted((a, b) => Number(a.atMs) - Number(b.atMs))[0];
}

/** The field `scheduled_switchover`, if there is one. */
export function scheduledSwitchoverOf(
  node: LocalNode,
): Pick<JsonOf<typeof PATRONI_CLUSTER_RESPONSE>, "scheduled_switchover"> {
  const { action, atMs } = nextScheduledJob(node, "switchover", node.id) ?? {};
  if (action?.kind !== "switchover" || !atMs) return {};
  const { from, target } = action;
  return {
    scheduled_switchover: {
      at: formatPatroniTime(atMs),
      ...from !== null && { from: node.nameOf(from) },
      ...target !== null && { to: node.nameOf(target) },
    },
  };
}

/** A member's field `scheduled_restart`, if there is one. */
export function scheduledRestartOf(
  node: LocalNode,
  id: number,
): Pick<JsonOf<typeof PATRONI_NODE_RESPONSE>, "scheduled_restart"> {
  const { action, atMs } = nextScheduledJob(node, "restart", id) ?? {};
  if (action?.kind !== "restart" || !atMs) return {};
  return {
    scheduled_restart: {
      schedule: formatPatroniTime(atMs),
      ...action.role && { role: action.role.replace("standby", "replica") },
      ...action.pending && { restart_pending: true },
    },
  };
}

/** A metric in short: its name without the prefix, its help and its value. Null and undefined omit it. */
export type MetricRow<S> = readonly [
  name: string,
  help: string,
  read: (source: S) => number | boolean | null | undefined | readonly MetricSample[],
];

export function metricsOfRows<S>(
  prefix: string,
  type: CollectedMetric<S>["type"],
  rows: readonly MetricRow<S>[],
): CollectedMetric<S>[] {
  return rows.map(([name, help, read]) => ({
    name: `${prefix}_${name}`,
    help,
    type,
    read: (source) => {
      const value = read(source) ?? null;
      return typeof value === "boolean" ? Number(value) : value;
    },
  }));
}
