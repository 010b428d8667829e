import { parseTimestamp } from "../../base/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { type JobAction, SCHEDULE, type ScheduledJob } from "../ha/jobs.ts";
import { cancelScheduledJob } from "../ha/routes.ts";
import type { JsonOf, ResponseSpecs } from "../platform/http/contract.ts";
import { Problem, type ProblemCode } from "../platform/http/problem.ts";
import type { Route, RouteResponse } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import type { CollectedMetric, MetricSample } from "../platform/observe/metrics.ts";
import type { PATRONI_CLUSTER_RESPONSE, PATRONI_NODE_RESPONSE } from "./schemas.ts";

const TEXT_TYPE = "text/plain; charset=utf-8";
const ZONE = /:.*(?:Z|[+-][\d:]+)$/;

/** Describes responses that are one line of text. */
export function textAnswers(summary: string, statuses: readonly number[] = [200]): ResponseSpecs {
  const spec = { summary, contentType: TEXT_TYPE, schema: null };
  return Object.fromEntries(statuses.map((status) => [status, spec]));
}

/** Responds with text. Scripts search for these words, so they are part of Patroni's interface. */
export function respondWithText(text: string, status = 200): RouteResponse {
  return { status, contentType: TEXT_TYPE, text };
}

/** Gives a problem the code whose status Patroni has for it. Other errors stay as they are. */
export function recodeProblem(error: unknown, from: ProblemCode, to: ProblemCode): unknown {
  if (!(error instanceof Problem) || error.code !== from) return error;
  return new Problem(to, error.message, error.options);
}

/** Writes a time with a numeric zone, which Python before 3.11 needs. */
export function formatPatroniTime(atMs: number, separator = "T"): string {
  return new Date(atMs).toISOString().replace("T", separator).replace("Z", "+00:00");
}

/** Reads the time of a scheduled action: ISO 8601 with a zone, and after `nowMs`. */
export function parseScheduledTime(text: string, nowMs: number): number {
  const atMs = parseTimestamp(text);
  if (atMs === null) throw new Problem("bad_time", "The time is not like 2030-01-31T22:00+02:00");
  if (!ZONE.test(text)) throw new Problem("bad_request", "The time needs a zone, such as +02:00");
  if (atMs > nowMs) return atMs;
  throw new Problem("bad_time", `The time has passed; on this node it is ${formatPatroniTime(nowMs)}`);
}

/** The next scheduled switchover, or restart of only this member. Patroni's clients know no rolling restart. */
export function nextScheduledJob(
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

/** Patroni's routes that cancel what was scheduled. */
export function patroniScheduleRoutes(ha: Ha): Route[] {
  return (["switchover", "restart"] as const).map((kind) => ({
    method: "DELETE",
    path: `/${kind}`,
    access: "operate",
    summary: `Patroni: cancel the scheduled ${kind}`,
    answers: textAnswers("The job is cancelled"),
    handle: async (call) => {
      await ha.confirmedFor(call);
      const job = nextScheduledJob(ha.node, kind, ha.node.id);
      if (!job) throw new Problem("not_found", `no ${kind} is scheduled; /v1/schedule lists all jobs`);
      await cancelScheduledJob(ha, call, job.id);
      return respondWithText(`scheduled ${kind} deleted`);
    },
  }));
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
