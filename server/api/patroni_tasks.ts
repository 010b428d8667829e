import * as v from "valibot";
import {
  type ClusterState,
  currentPrimary,
  newestEpoch,
  type TaskOutcome,
} from "../../pg/cluster/mod.ts";
import type { Route, RouteCall, RouteResponse } from "../http/mod.ts";
import {
  type HighAvailability,
  requestMemberTask,
  waitForClusterState,
} from "../postgres/mod.ts";
import { Problem } from "../request/mod.ts";
import { type NodeContext, requireHaForChange } from "./context.ts";
import { defineRoute, EMPTY_BODY, jsonBody } from "./define_route.ts";
import {
  recodeProblem,
  respondWithText,
  textAnswers,
} from "./patroni_format.ts";
import { nextScheduledJob, parseScheduledTime } from "./patroni_schedule.ts";
import { reloadConfigFile } from "./process.ts";
import { scheduleJob } from "./schedule.ts";

/** How long a response waits for the end of a restart. */
const RESTART_TIMEOUT_MS = 120_000;

const RESTART_BODY = v.strictObject({
  role: v.optional(
    v.picklist(["primary", "master", "replica"]),
  ),
  schedule: v.optional(v.string()),
  restart_pending: v.optional(v.boolean()),
  postgres_version: v.optional(v.string()),
});
const REINITIALIZE_BODY = v.strictObject({
  force: v.optional(v.boolean()),
  from_leader: v.optional(v.boolean()),
});

type RestartBody = v.InferOutput<typeof RESTART_BODY>;

/** Patroni's routes that act on the contacted node's PostgreSQL. */
export function patroniTaskRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/restart",
      access: "operate",
      anyContentType: true,
      summary: "Patroni: restart this node's PostgreSQL in place",
      body: jsonBody(RESTART_BODY),
      answers: textAnswers(
        "PostgreSQL runs again, or the restart is scheduled",
        [200, 202],
      ),
      handle: ({ body }, call) =>
        body.schedule !== undefined
          ? scheduleRestart(context, call, body.schedule, body)
          : restart(context, requireHaForChange(context, call), body).catch(
            notDone,
          ),
    }),
    defineRoute({
      method: "POST",
      path: "/reload",
      access: "operate",
      anyContentType: true,
      summary: "Patroni: reload this node's file and its PostgreSQL",
      body: EMPTY_BODY,
      answers: textAnswers("The file was read, and PostgreSQL will reload", [
        202,
      ]),
      handle: (_input, call) =>
        reload(context, requireHaForChange(context, call)).catch(notDone),
    }),
    defineRoute({
      method: "POST",
      path: "/reinitialize",
      access: "administer",
      summary: "Patroni: replace this standby's data by a new clone",
      body: jsonBody(REINITIALIZE_BODY),
      answers: textAnswers("The node has the task"),
      handle: ({ body }, call) =>
        reinitialize(context, requireHaForChange(context, call), body).catch(
          notDone,
        ),
    }),
  ];
}

function notDone(error: unknown): never {
  throw recodeProblem(error, "conflict", "not_done");
}

/** A new task would take the place of one that is under way. */
async function requireIdle(ha: HighAvailability, id: number): Promise<void> {
  await ha.confirm();
  const task = ha.state().members.get(id)?.order;
  // A reload may be replaced: a restart and a clone read the configuration too.
  if (!task || task.outcome !== null || task.kind === "reload") return;
  throw new Problem(
    "conflict",
    `${task.kind} already in progress; wait for its end`,
  );
}

async function restart(
  { id }: NodeContext,
  ha: HighAvailability,
  body: RestartBody,
): Promise<RouteResponse> {
  await requireIdle(ha, id);
  const isPrimary = currentPrimary(ha.state())?.id === id;
  const report = ha.reports.report(id);
  const unmet = unmetRestartCondition(body, {
    role: isPrimary ? "primary" : "replica",
    isPending: Boolean(report?.config.pendingRestart.length),
    version: report?.version ?? "",
  });
  if (unmet !== null) {
    throw new Problem(
      "conflict",
      `restart conditions are not satisfied: ${unmet}`,
    );
  }
  if (isPrimary && ha.state().paused) {
    throw new Problem(
      "conflict",
      "Failover is paused, so the primary would not open again; resume first",
    );
  }
  // A primary starts as a standby, and clients wait for the next epoch.
  const epoch = newestEpoch(ha.state()) + (isPrimary ? 1 : 0);
  const number = await requestMemberTask(ha, {
    id,
    kind: "restart",
    inPlace: isPrimary,
  });
  const { done, why } = await waitForRestart(ha, id, number);
  if (!done) throw new Problem("conflict", `restart failed: ${why}`);
  const isOpen = ({ phase }: ClusterState): boolean =>
    phase.kind === "open" && phase.epoch >= epoch;
  if (isOpen(await waitForClusterState(ha, RESTART_TIMEOUT_MS, isOpen))) {
    return respondWithText("restarted successfully");
  }
  throw new Problem(
    "outcome_unknown",
    "PostgreSQL has restarted, but no primary has opened; see /v1/explain",
  );
}

async function scheduleRestart(
  context: NodeContext,
  call: RouteCall,
  time: string,
  body: RestartBody,
): Promise<RouteResponse> {
  const atMs = parseScheduledTime(time, Date.now());
  if (body.postgres_version !== undefined) {
    throw new Problem(
      "bad_request",
      "postgres_version: a scheduled restart can't have this condition",
    );
  }
  await requireHaForChange(context, call).confirm();
  if (nextScheduledJob(context, "restart", context.id)) {
    throw new Problem(
      "conflict",
      "A restart is scheduled already; DELETE /restart first",
    );
  }
  const role = body.role === "replica" ? "standby" : "primary";
  await scheduleJob(context, call, {
    kind: "restart",
    nodes: [context.id],
    role: body.role ? role : null,
    pending: body.restart_pending ?? false,
    inPlace: true,
  }, atMs);
  return respondWithText("Restart scheduled", 202);
}

/** Names the condition of a restart that a server does not meet; null if it meets all. */
export function unmetRestartCondition(
  { role, restart_pending: onlyPending, postgres_version: below }: RestartBody,
  server: {
    readonly role: string;
    readonly isPending: boolean;
    readonly version: string;
  },
): keyof RestartBody | null {
  if (below !== undefined && !/^\d+(\.\d+){1,2}$/.test(below)) {
    throw new Problem(
      "bad_request",
      "postgres_version: expected a version, such as 17.2",
    );
  }
  if (role && role.replace("master", "primary") !== server.role) return "role";
  if (onlyPending && !server.isPending) return "restart_pending";
  const isOlder = !below ||
    versionNumberOf(server.version) < versionNumberOf(below);
  return isOlder ? null : "postgres_version";
}

/** NaN for an unknown version, which is older than none. */
function versionNumberOf(text: string): number {
  const [, major, minor = 0] = /^(\d+)(?:\.(\d+))?/.exec(text) ?? [];
  return Number(major) * 10_000 + Number(minor);
}

async function waitForRestart(
  ha: HighAvailability,
  id: number,
  number: number,
): Promise<TaskOutcome> {
  const isOver = ({ members }: ClusterState): boolean => {
    const task = members.get(id)?.order;
    return task?.number !== number || task.outcome !== null;
  };
  const state = await waitForClusterState(ha, RESTART_TIMEOUT_MS, isOver);
  const task = state.members.get(id)?.order;
  if (task?.number === number && task.outcome) return task.outcome;
  throw new Problem(
    "outcome_unknown",
    "The restart has not ended in time, or another task took its place; see /v1/cluster",
  );
}

async function reload(
  context: NodeContext,
  ha: HighAvailability,
): Promise<RouteResponse> {
  const { id, kind } = context;
  await requireIdle(ha, id);
  await reloadConfigFile(context);
  if (kind === "data") {
    await requestMemberTask(ha, { id, kind: "reload", inPlace: false });
  }
  return respondWithText("reload scheduled", 202);
}

async function reinitialize(
  { id }: NodeContext,
  ha: HighAvailability,
  body: v.InferOutput<typeof REINITIALIZE_BODY>,
): Promise<RouteResponse> {
  if (!body.force) await requireIdle(ha, id);
  const primary = currentPrimary(ha.state())?.id;
  const source = ha.state().members.values().find((one) =>
    one.tags.clonefrom && one.id !== id && one.id !== primary
  );
  if (body.from_leader && source) {
    throw new Problem(
      "conflict",
      `The clone would come from node ${source.id}; remove its tag clonefrom first`,
    );
  }
  await requestMemberTask(ha, { id, kind: "reinit", inPlace: false });
  return respondWithText("reinitialize started");
}
