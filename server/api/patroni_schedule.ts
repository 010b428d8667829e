import type { Route } from "../http/mod.ts";
import { Problem } from "../request/mod.ts";
import type {
  JsonOf,
  PATRONI_CLUSTER_RESPONSE,
  PATRONI_NODE_RESPONSE,
} from "../schemas/mod.ts";
import type { JobAction, ScheduledJob } from "../state/mod.ts";
import { type NodeContext, requireHaForChange } from "./context.ts";
import { nameOfMember } from "./member_views.ts";
import {
  formatPatroniTime,
  respondWithText,
  textAnswers,
} from "./patroni_format.ts";
import { cancelScheduledJob } from "./schedule.ts";

const TIME =
  /^(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|[+-]\d\d(?::?\d\d)?)?$/;

/** Reads the time of a scheduled action: ISO 8601 with a zone, and after `nowMs`. */
export function parseScheduledTime(text: string, nowMs: number): number {
  const [, day = "", time, zone] = TIME.exec(text) ?? [];
  if (time && !zone) {
    throw new Problem("bad_request", "The time needs a zone, such as +02:00");
  }
  const atMs = Date.parse(
    `${day}T${time}${zone?.length === 3 ? `${zone}:00` : zone}`,
  );
  // Date.parse() takes February 30 for a day in March.
  if (Number.isNaN(atMs) || !new Date(day).toISOString().startsWith(day)) {
    throw new Problem(
      "bad_time",
      "The time is not like 2030-01-31T22:00+02:00",
    );
  }
  if (atMs > nowMs) return atMs;
  throw new Problem(
    "bad_time",
    `The time has passed; on this node it is ${formatPatroniTime(nowMs)}`,
  );
}

/** The next scheduled switchover, or restart of only this member. Patroni's clients know no rolling restart. */
export function nextScheduledJob(
  { machine }: NodeContext,
  kind: JobAction["kind"],
  id: number,
): ScheduledJob | undefined {
  return machine.schedule().filter(({ state, atMs, action }) =>
    state === "waiting" && atMs !== null && action.kind === kind &&
    (action.kind === "switchover" ||
      action.nodes?.length === 1 && action.nodes[0] === id)
  ).toSorted((a, b) => Number(a.atMs) - Number(b.atMs))[0];
}

/** The field `scheduled_switchover`, if there is one. */
export function scheduledSwitchoverOf(
  context: NodeContext,
): Pick<JsonOf<typeof PATRONI_CLUSTER_RESPONSE>, "scheduled_switchover"> {
  const { action, atMs } =
    nextScheduledJob(context, "switchover", context.id) ?? {};
  if (action?.kind !== "switchover" || !atMs) return {};
  const { from, target } = action;
  return {
    scheduled_switchover: {
      at: formatPatroniTime(atMs),
      ...from !== null && { from: nameOfMember(context, from) },
      ...target !== null && { to: nameOfMember(context, target) },
    },
  };
}

/** A member's field `scheduled_restart`, if there is one. */
export function scheduledRestartOf(
  context: NodeContext,
  id: number,
): Pick<JsonOf<typeof PATRONI_NODE_RESPONSE>, "scheduled_restart"> {
  const { action, atMs } = nextScheduledJob(context, "restart", id) ?? {};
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
export function patroniScheduleRoutes(context: NodeContext): Route[] {
  return (["switchover", "restart"] as const).map((kind) => ({
    method: "DELETE",
    path: `/${kind}`,
    access: "operate",
    summary: `Patroni: cancel the scheduled ${kind}`,
    answers: textAnswers("The job is cancelled"),
    handle: async (call) => {
      await requireHaForChange(context, call).confirm();
      const job = nextScheduledJob(context, kind, context.id);
      if (!job) {
        throw new Problem(
          "not_found",
          `no ${kind} is scheduled; /v1/schedule lists all jobs`,
        );
      }
      await cancelScheduledJob(context, call, job.id);
      return respondWithText(`scheduled ${kind} deleted`);
    },
  }));
}
