/**
 * Times and scheduled jobs in the format of Patroni's REST API.
 *
 * @module
 */
import { type JobAction, SCHEDULE, type ScheduledJob } from "../operations/schedule.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import type { LocalNode } from "../platform/local_node.ts";
import type { PATRONI_CLUSTER_RESPONSE, PATRONI_NODE_RESPONSE, Writable } from "./patroni_schemas.ts";

type ScheduledSwitchover = NonNullable<JsonOf<typeof PATRONI_CLUSTER_RESPONSE>["scheduled_switchover"]>;
type ScheduledRestart = NonNullable<JsonOf<typeof PATRONI_NODE_RESPONSE>["scheduled_restart"]>;

/** Formats a time with a numeric UTC offset, because Python before 3.11 cannot parse `Z`. */
export function formatPatroniTime(atMs: number, separator = "T"): string {
  return new Date(atMs).toISOString().replace("T", separator).replace("Z", "+00:00");
}

/** Returns the earliest job that is waiting for its scheduled time and whose action matches. */
function nextScheduledJob({ machine }: LocalNode, matches: (action: JobAction) => boolean): ScheduledJob | undefined {
  return machine.get(SCHEDULE)
    .filter(({ state, atMs, action }) => state === "waiting" && atMs !== null && matches(action))
    .toSorted((a, b) => Number(a.atMs) - Number(b.atMs))[0];
}

/** Returns the next scheduled switchover, or null. */
export function scheduledSwitchoverOf(node: LocalNode): ScheduledSwitchover | null {
  const job = nextScheduledJob(node, ({ kind }) => kind === "switchover");
  if (!job) return null;
  const { action, atMs } = job;
  if (action.kind !== "switchover" || !atMs) return null; // Narrows the types to what was searched for.

  const switchover: Writable<ScheduledSwitchover> = { at: formatPatroniTime(atMs) };
  if (action.from !== null) switchover.from = node.nameOf(action.from);
  if (action.target !== null) switchover.to = node.nameOf(action.target);
  return switchover;
}

/** Returns the next scheduled restart of this member alone, or null. Patroni has no rolling restarts. */
export function scheduledRestartOf(node: LocalNode, id: number): ScheduledRestart | null {
  const restartsMember = (action: JobAction): boolean =>
    action.kind === "restart" && action.nodes?.length === 1 && action.nodes[0] === id;
  const job = nextScheduledJob(node, restartsMember);
  if (!job) return null;
  const { action, atMs } = job;
  if (action.kind !== "restart" || !atMs) return null; // Narrows the types to what was searched for.

  const restart: Writable<ScheduledRestart> = { schedule: formatPatroniTime(atMs) };
  if (action.role) restart.role = action.role.replace("standby", "replica");
  if (action.pending) restart.restart_pending = true;
  return restart;
}
