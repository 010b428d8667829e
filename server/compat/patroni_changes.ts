import * as v from "valibot";
import {
  type ClusterState,
  currentPrimary,
  type NamedHbaRule,
  newestEpoch,
  primaryId,
  type SyncMode,
  type TaskOutcome,
} from "../../pg/cluster/mod.ts";
import { isMap } from "../../pg/instance/mod.ts";
import { changeConfig, currentClusterConfig, type HbaChange } from "../ha/cluster_config.ts";
import { parameterChangesOf } from "../ha/config_routes.ts";
import type { Ha } from "../ha/ha.ts";
import {
  checkMemberTask,
  failOver,
  requestMemberTask,
  setPaused,
  switchOver,
  waitForClusterState,
} from "../ha/operator_requests.ts";
import { requireMajority, scheduleJob } from "../ha/routes.ts";
import { PARAMETER_VALUES } from "../ha/schemas.ts";
import { EMPTY_BODY, type JsonOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { hasRight } from "../platform/http/rights.ts";
import { defineRoute, type Route, type RouteCall, type RouteResponse } from "../platform/http/route.ts";
import { reloadConfigFile } from "../platform/observe/routes.ts";
import {
  nextScheduledJob,
  parseScheduledTime,
  patroniScheduleRoutes,
  recodeProblem,
  respondWithText,
  textAnswers,
} from "./patroni_format.ts";
import { PATRONI_CONFIG_RESPONSE } from "./schemas.ts";

const NO_EQUAL = "pgraft has no such setting, so nothing was changed; GET /config shows those it has";
/** Null counts as absent. */
const TEXT = v.optional(v.nullable(v.string()));
const SWITCHOVER_BODY = v.strictObject({ leader: TEXT, candidate: TEXT, member: TEXT, scheduled_at: TEXT });
/** How long a response waits for the end of a restart. */
const RESTART_TIMEOUT_MS = 120_000;

const CONFIG_BODY = v.strictObject({
  synchronous_mode: v.optional(v.union([v.boolean(), v.picklist(["on", "off", "quorum"])])),
  synchronous_mode_strict: v.optional(v.nullable(v.boolean())),
  maximum_lag_on_failover: v.optional(v.union([v.number(), v.string()])),
  pause: v.optional(v.nullable(v.boolean())),
  postgresql: v.optional(
    v.strictObject({ parameters: v.optional(PARAMETER_VALUES), pg_hba: v.optional(v.array(v.string())) }, NO_EQUAL),
  ),
}, NO_EQUAL);

type ConfigBody = v.InferOutput<typeof CONFIG_BODY>;

export function patroniChangeRoutes(ha: Ha): Route[] {
  return [
    ...patroniConfigRoutes(ha),
    ...patroniSwitchoverRoutes(ha),
    defineRoute(
      "POST /restart",
      {
        access: "operate",
        anyContentType: true,
        summary: "Patroni: restart this node's PostgreSQL in place",
        body: RESTART_BODY,
        answers: textAnswers("PostgreSQL runs again, or the restart is scheduled", [200, 202]),
      },
      ({ body }, call) =>
        body.schedule !== undefined
          ? scheduleRestart(ha, call, body.schedule, body)
          : restart(ha.forCall(call), body).catch(notDone),
    ),
    defineRoute("POST /reload", {
      access: "operate",
      anyContentType: true,
      summary: "Patroni: reload this node's file and its PostgreSQL",
      body: EMPTY_BODY,
      answers: textAnswers("The file was read, and PostgreSQL will reload", [202]),
    }, (_input, call) => reload(ha.forCall(call)).catch(notDone)),
    defineRoute("POST /reinitialize", {
      access: "administer",
      summary: "Patroni: replace this standby's data by a new clone",
      body: REINITIALIZE_BODY,
      answers: textAnswers("The node has the task"),
    }, ({ body }, call) => reinitialize(ha.forCall(call), body).catch(notDone)),
    ...patroniScheduleRoutes(ha),
  ];
}

/** Patroni's routes of the dynamic configuration. */
function patroniConfigRoutes(ha: Ha): Route[] {
  const response = PATRONI_CONFIG_RESPONSE;
  return [
    defineRoute(
      "GET /config",
      { access: "read", summary: "Patroni: the configuration", response },
      (_input, call) => show(ha.joined().state(), call),
    ),
    ...(["PATCH", "PUT"] as const).map((method) =>
      defineRoute(`${method} /config`, {
        access: "administer",
        summary: `Patroni: ${method === "PUT" ? "replace" : "change"} the configuration`,
        body: CONFIG_BODY,
        response,
      }, ({ body }, call) => change(ha, body, call))
    ),
  ];
}

function show(state: ClusterState, { identity }: RouteCall): JsonOf<typeof PATRONI_CONFIG_RESPONSE> {
  const { parameters, hba, cluster } = currentClusterConfig(state);
  const { synchronousMode: mode, maximumLagBytes } = cluster;
  return {
    synchronous_mode: mode !== "off" && "quorum",
    synchronous_mode_strict: mode === "strict",
    maximum_lag_on_failover: maximumLagBytes,
    ...state.paused && { pause: true },
    postgresql: hasRight(identity, "administer")
      ? { parameters, pg_hba: hba.filter((one) => !isMap(one)).map(({ rule }) => rule) }
      : { parameters: Object.fromEntries(Object.keys(parameters).map((name) => [name, null])) },
  };
}

async function change(shared: Ha, body: ConfigBody, call: RouteCall): Promise<JsonOf<typeof PATRONI_CONFIG_RESPONSE>> {
  const { method } = call.request;
  const replaces = method === "PUT";
  const { parameters, pg_hba: lines } = body.postgresql ?? {};
  if (replaces && (!parameters || Object.values(parameters).includes(null))) {
    // A token with only read access sees null values. Sending that document back would reset every parameter.
    throw new Problem(
      "bad_request",
      "postgresql.parameters: PUT needs all parameters with their values; use PATCH to change a part",
    );
  }
  const ha = await shared.confirmedFor(call);
  const { version, cluster, hba } = currentClusterConfig(ha.state());
  const lag = body.maximum_lag_on_failover;
  await changeConfig(ha, {
    parameters: parameterChangesOf(parameters ?? {}),
    replaces,
    cluster: {
      synchronous_mode: modeAfterPatch(cluster.synchronousMode, body),
      ...lag !== undefined && { maximum_lag_on_failover: String(lag) },
    },
    hba: lines ? hbaChangeOf(hba, lines, version + 1) : null,
    author: call.identity.caller,
    comment: `${method} /config`,
    expectedVersion: version,
  }).catch((error) => {
    throw recodeProblem(error, "precondition_failed", "conflict");
  });
  if (replaces || body.pause !== undefined) await setPaused(ha, body.pause === true);
  return show(ha.state(), call);
}

/** Merges Patroni's two switches into the mode. One that is left out never weakens it. */
export function modeAfterPatch(
  current: SyncMode,
  { synchronous_mode: mode, synchronous_mode_strict: strict }: ConfigBody,
): SyncMode {
  if (mode === false || mode === "off") return "off";
  if (mode === undefined && current === "off") {
    if (!strict) return "off";
    throw new Problem("bad_request", "synchronous_mode_strict: turn synchronous_mode on as well");
  }
  const isStrict = strict === undefined ? current === "strict" : strict;
  return isStrict ? "strict" : "quorum";
}

/** Replaces all rules but the maps. A line that exists keeps its name; a new one is named after its version and position. */
function hbaChangeOf(current: readonly NamedHbaRule[], lines: readonly string[], version: number): HbaChange {
  const names = new Map(current.map(({ name, rule }) => [rule, name]));
  const wanted = lines.map((line, at) => [names.get(line) ?? `rule_${version}_${at + 1}`, line] as const);
  const removed = current.filter((one) => !isMap(one)).map(({ name }) => [name, null] as const);
  return {
    kind: "edit",
    rules: Object.fromEntries<string | null>([...removed, ...wanted]),
    order: wanted.map(([name]) => name),
  };
}

type SwitchoverBody = v.InferOutput<typeof SWITCHOVER_BODY>;

/** Patroni's routes that change the primary. */
function patroniSwitchoverRoutes(ha: Ha): Route[] {
  const handleWith =
    (run: typeof handleSwitchover) =>
    ({ body }: { readonly body: SwitchoverBody }, call: RouteCall): Promise<RouteResponse> =>
      run(ha, body, call).catch((error) => {
        const code = call.deadline.hasCommitted() ? "not_done" : "precondition_failed";
        throw recodeProblem(error, "conflict", code);
      });
  return [
    defineRoute("POST /switchover", {
      access: "operate",
      anyContentType: true,
      summary: "Patroni: switch over from `leader`",
      body: SWITCHOVER_BODY,
      answers: textAnswers("The new primary is open, or the switchover is scheduled", [200, 202]),
    }, handleWith(handleSwitchover)),
    defineRoute("POST /failover", {
      access: "administer",
      summary: "Patroni: fail over to `candidate`, if no commit can be lost",
      body: SWITCHOVER_BODY,
      answers: textAnswers("The new primary is open"),
    }, handleWith(handleFailover)),
  ];
}

async function handleSwitchover(shared: Ha, body: SwitchoverBody, call: RouteCall): Promise<RouteResponse> {
  if (!body.leader) throw new Problem("bad_request", "leader: name the present primary");
  const ha = await shared.confirmedFor(call);
  const from = currentPrimary(ha.state())?.id;
  if (from === undefined || shared.node.nameOf(from) !== body.leader) {
    throw new Problem("conflict", "leader name does not match; see /cluster");
  }
  const target = candidateOf(shared, body);
  if (typeof body.scheduled_at === "string") {
    const atMs = parseScheduledTime(body.scheduled_at, Date.now());
    if (nextScheduledJob(shared.node, "switchover", from)) {
      throw new Problem("conflict", "A switchover is scheduled already; DELETE /switchover first");
    }
    await scheduleJob(shared, call, { kind: "switchover", target, from }, atMs);
    return respondWithText("Switchover scheduled", 202);
  }
  const { primary } = await switchOver(ha, target, from);
  return respondWithText(`Successfully switched over to "${shared.node.nameOf(primary)}"`);
}

async function handleFailover(shared: Ha, body: SwitchoverBody, call: RouteCall): Promise<RouteResponse> {
  if (!body.candidate && !body.member) throw new Problem("bad_request", "candidate: name the new primary");
  if (body.leader) return await handleSwitchover(shared, body, call);
  if (typeof body.scheduled_at === "string") {
    throw new Problem("bad_request", "scheduled_at: only a switchover can be scheduled");
  }
  const ha = shared.forCall(call);
  requireMajority(ha);
  const target = candidateOf(shared, body);
  const { primary } = await failOver(ha, { target, allowDataLoss: false });
  return respondWithText(`Successfully failed over to "${shared.node.nameOf(primary)}"`);
}

function candidateOf(ha: Ha, { candidate, member }: SwitchoverBody): number | null {
  const name = candidate || member;
  if (!name) return null;
  const id = ha.state().members.keys().find((one) => ha.node.nameOf(one) === name);
  if (id !== undefined) return id;
  throw new Problem("conflict", "candidate does not exist; see /cluster");
}

const RESTART_BODY = v.strictObject({
  role: v.optional(v.picklist(["primary", "master", "replica"])),
  schedule: v.optional(v.string()),
  restart_pending: v.optional(v.boolean()),
  postgres_version: v.optional(v.string()),
});
const REINITIALIZE_BODY = v.strictObject({ force: v.optional(v.boolean()), from_leader: v.optional(v.boolean()) });

type RestartBody = v.InferOutput<typeof RESTART_BODY>;

function notDone(error: unknown): never {
  throw recodeProblem(error, "conflict", "not_done");
}

/** A new task would replace one that is in progress. */
async function requireIdle(ha: Ha, id: number): Promise<void> {
  await ha.confirm();
  const task = ha.state().members.get(id)?.task;
  // A reload may be replaced: a restart and a clone read the configuration too.
  if (!task || task.outcome !== null || task.kind === "reload") return;
  throw new Problem("conflict", `${task.kind} already in progress; wait for its end`);
}

async function restart(ha: Ha, body: RestartBody): Promise<RouteResponse> {
  const { id } = ha.node;
  await requireIdle(ha, id);
  const isPrimary = primaryId(ha.state()) === id;
  const report = ha.reports.report(id);
  const unmet = unmetRestartCondition(body, {
    role: isPrimary ? "primary" : "replica",
    isPending: Boolean(report?.config.pendingRestart.length),
    version: report?.version ?? "",
  });
  if (unmet !== null) throw new Problem("conflict", `restart conditions are not satisfied: ${unmet}`);
  if (isPrimary && ha.state().paused) {
    throw new Problem("conflict", "Failover is paused, so the primary would not open again; resume first");
  }
  // A primary starts as a standby, and clients wait for the next epoch.
  const epoch = newestEpoch(ha.state()) + (isPrimary ? 1 : 0);
  const number = await requestMemberTask(ha, { id, kind: "restart", inPlace: isPrimary });
  const { done, why } = await waitForRestart(ha, id, number);
  if (!done) throw new Problem("conflict", `restart failed: ${why}`);
  const isOpen = ({ phase }: ClusterState): boolean => phase.kind === "open" && phase.epoch >= epoch;
  if (isOpen(await waitForClusterState(ha, RESTART_TIMEOUT_MS, isOpen))) {
    return respondWithText("restarted successfully");
  }
  throw new Problem("outcome_unknown", "PostgreSQL has restarted, but no primary has opened; see /v1/explain");
}

async function scheduleRestart(ha: Ha, call: RouteCall, time: string, body: RestartBody): Promise<RouteResponse> {
  const atMs = parseScheduledTime(time, Date.now());
  if (body.postgres_version !== undefined) {
    throw new Problem("bad_request", "postgres_version: a scheduled restart can't have this condition");
  }
  await ha.confirmedFor(call);
  if (nextScheduledJob(ha.node, "restart", ha.node.id)) {
    throw new Problem("conflict", "A restart is scheduled already; DELETE /restart first");
  }
  const role = body.role === "replica" ? "standby" : "primary";
  await scheduleJob(ha, call, {
    kind: "restart",
    nodes: [ha.node.id],
    role: body.role ? role : null,
    pending: body.restart_pending ?? false,
    inPlace: true,
  }, atMs);
  return respondWithText("Restart scheduled", 202);
}

/** Names the condition of a restart that a server does not meet; null if it meets all. */
export function unmetRestartCondition(
  { role, restart_pending: onlyPending, postgres_version: below }: RestartBody,
  server: { readonly role: string; readonly isPending: boolean; readonly version: string },
): keyof RestartBody | null {
  if (below !== undefined && !/^\d+(\.\d+){1,2}$/.test(below)) {
    throw new Problem("bad_request", "postgres_version: expected a version, such as 17.2");
  }
  if (role && role.replace("master", "primary") !== server.role) return "role";
  if (onlyPending && !server.isPending) return "restart_pending";
  const isOlder = !below || versionNumberOf(server.version) < versionNumberOf(below);
  return isOlder ? null : "postgres_version";
}

/** NaN for an unknown version, so that every comparison is false. */
function versionNumberOf(text: string): number {
  const [, major, minor = 0] = /^(\d+)(?:\.(\d+))?/.exec(text) ?? [];
  return Number(major) * 10_000 + Number(minor);
}

async function waitForRestart(ha: Ha, id: number, number: number): Promise<TaskOutcome> {
  const isOver = ({ members }: ClusterState): boolean => {
    const task = members.get(id)?.task;
    return task?.number !== number || task.outcome !== null;
  };
  const state = await waitForClusterState(ha, RESTART_TIMEOUT_MS, isOver);
  const task = state.members.get(id)?.task;
  if (task?.number === number && task.outcome) return task.outcome;
  throw new Problem(
    "outcome_unknown",
    "The restart has not ended in time, or another task took its place; see /v1/cluster",
  );
}

async function reload(ha: Ha): Promise<RouteResponse> {
  const { id, kind } = ha.node;
  await requireIdle(ha, id);
  if (kind === "data") checkMemberTask(ha, { id, kind: "reload" });
  await reloadConfigFile(ha.node);
  if (kind === "data") await requestMemberTask(ha, { id, kind: "reload" });
  return respondWithText("reload scheduled", 202);
}

async function reinitialize(ha: Ha, body: v.InferOutput<typeof REINITIALIZE_BODY>): Promise<RouteResponse> {
  const { id } = ha.node;
  if (!body.force) await requireIdle(ha, id);
  const primary = currentPrimary(ha.state())?.id;
  const source = ha.state().members.values().find((one) => one.tags.clonefrom && one.id !== id && one.id !== primary);
  if (body.from_leader && source) {
    throw new Problem("conflict", `The clone would come from node ${source.id}; remove its tag clonefrom first`);
  }
  await requestMemberTask(ha, { id, kind: "reinit", inPlace: false });
  return respondWithText("reinitialize started");
}
