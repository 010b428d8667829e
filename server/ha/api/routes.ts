/**
 * The routes for switchover, failover and operations on a single node. A handler converts the request, checks any
 * permission that depends on its content, and calls a function in requests/.
 *
 * @module
 */
import type * as v from "valibot";
import { countsForQuorum, type Tags, type TaskKind } from "../../../pg/cluster/mod.ts";
import type { ResponseOf } from "../../platform/http/contract.ts";
import { requirePermission } from "../../platform/http/permissions.ts";
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../../platform/http/route.ts";
import { setSynchronousMode } from "../config/cluster_config.ts";
import type { Ha } from "../ha.ts";
import { describeArchive } from "../messages/history.ts";
import {
  checkArchiveForFailover,
  checkFailover,
  failOver,
  type ReadArchiveReach,
  setPaused,
} from "../requests/failover.ts";
import { checkJob, primaryIds } from "../requests/job_checks.ts";
import {
  checkMemberStop,
  checkMemberTask,
  type MemberTaskRequest,
  requestMemberTask,
  setMaintenance,
  setTags,
  stopMember,
} from "../requests/member_requests.ts";
import type { PrimaryChangeResult } from "../requests/primary_change.ts";
import { checkRemoval } from "../requests/removal.ts";
import { switchOver } from "../requests/switchover.ts";
import { type DRY_RUN_BODY, HA_API, type NewPrimaryJson, type ServiceJson } from "../schemas.ts";
import { explainToJson } from "../status/explain.ts";
import { historyRecordToJson, historyToJson } from "../status/history.ts";
import { tagsToJson } from "../status/member.ts";
import { serviceStatusOf } from "../status/status.ts";
import { formatConfigAuthor } from "./config_routes.ts";
import { actionOf, jobRoutes } from "./job_routes.ts";

/**
 * Returns the high-availability routes, including those for jobs.
 *
 * @param shared The node-wide context, from which each request that changes something derives its own.
 * @param readArchiveReach Reads how far the WAL archive extends, to check a failover that allows data loss.
 * @param service Returns the cluster's current availability to clients.
 */
export function haRoutes(shared: Ha, readArchiveReach: ReadArchiveReach, service: () => ServiceJson | null): Route[] {
  const { node } = shared;
  async function pause(call: RouteCall, paused: boolean): Promise<{ paused: boolean }> {
    await setPaused(shared.forCall(call), paused);
    return { paused };
  }

  async function assignTask(
    call: RouteCall,
    request: MemberTaskRequest,
  ): Promise<ResponseOf<typeof HA_API["POST /v1/nodes/:id/reload"]>> {
    return { id: request.id, kind: request.kind, order: await requestMemberTask(shared.forCall(call), request) };
  }

  const routes = bindRoutes(HA_API, {
    "GET /v1/explain": () => {
      node.requireJoined();
      return { service: service(), ...explainToJson(shared) };
    },
    "GET /v1/failover/history": () => historyToJson(shared.joined()),
    "POST /v1/switchover": async ({ body }, call) => {
      const { target = null, from } = body;
      const ha = shared.forCall(call);
      return newPrimaryToJson(ha, await switchOver(ha, target, from));
    },
    "POST /v1/failover": async ({ body }, call) => {
      const target = body.target ?? null;
      const allowDataLoss = body.allow_data_loss;
      const ha = shared.forCall(call);
      requireRaftQuorum(ha);
      const archive = allowDataLoss
        ? await checkArchiveForFailover(ha, readArchiveReach, { target, skipArchive: body.skip_archive })
        : undefined;
      return newPrimaryToJson(ha, await failOver(ha, { target, allowDataLoss, ignoreLag: body.ignore_lag, archive }));
    },
    "POST /v1/pause": (_input, call) => pause(call, true),
    "POST /v1/resume": (_input, call) => pause(call, false),
    "PUT /v1/synchronous-mode": async ({ body }, call) => {
      const { mode, author, comment } = body;
      await setSynchronousMode(shared.forCall(call), mode, {
        author: formatConfigAuthor(call.identity, author),
        comment,
      });
      return { mode };
    },
    "PUT /v1/nodes/:id/tags": async ({ id, body }, call) => {
      // Both tags take a node out of the synchronous standbys, which can weaken durability.
      if (body.nosync || body.cascade_from) {
        requirePermission(call.identity, "administer", "Setting the nosync or cascade_from tag");
      }
      const tags = await setTags(shared.forCall(call), id, tagChangesOf(body), { allowDowntime: body.allow_downtime });
      return { id, tags: tagsToJson(tags) };
    },
    "PUT /v1/nodes/:id/maintenance": async ({ id, body }, call) => {
      const { maintenance } = body;
      await setMaintenance(shared.forCall(call), id, maintenance);
      return { id, maintenance };
    },
    "POST /v1/nodes/:id/restart": ({ id, body }, call) => assignTask(call, taskOf(id, "restart", body)),
    "POST /v1/nodes/:id/reload": ({ id }, call) => assignTask(call, { id, kind: "reload" }),
    "POST /v1/nodes/:id/reinit": ({ id, body }, call) => assignTask(call, taskOf(id, "reinit", body)),
    "POST /v1/nodes/:id/password": ({ id }, call) => assignTask(call, { id, kind: "password" }),
    "POST /v1/dry-run": async ({ body }, call) => {
      const ha = await shared.confirmedFor(call);
      const nodes = dryRun(ha, body);
      if (body.kind !== "failover" || !body.allow_data_loss) return { nodes };
      const archive = await checkArchiveForFailover(ha, readArchiveReach, {
        target: body.target,
        skipArchive: body.skip_archive,
      });
      return archive ? { nodes, archive: describeArchive(archive, node.nameOf) } : { nodes };
    },
    "POST /v1/nodes/:id/stop": async ({ id }, call) => {
      const ha = await shared.confirmedFor(call);
      const hasOneSyncStandby = [...ha.state().members.values()].filter(countsForQuorum).length === 2;
      if (hasOneSyncStandby) {
        requirePermission(
          call.identity,
          "administer",
          "Stopping one of two database nodes, which leaves no synchronous standby,",
        );
      }
      await stopMember(ha, id);
      return { id, maintenance: true };
    },
  });
  return [...routes, ...jobRoutes(shared)];
}

function newPrimaryToJson(ha: Ha, { primary, epoch, record }: PrimaryChangeResult): NewPrimaryJson {
  if (!record) return { primary, epoch, record: null };
  const json = historyRecordToJson(ha, record);
  const formerNames = {
    gap_ms: json.downtime_ms,
    why: json.selection_reason,
    gave_up: json.overridden_sync_rules,
    given_up: json.discarded_wal,
  };
  return { primary, epoch, record: { ...json, ...formerNames } };
}

/** Fails at once without a Raft quorum. A failover cannot help then, even if it allows data loss. */
export function requireRaftQuorum(ha: Ha): void {
  const service = serviceStatusOf(ha, ha.node.status());
  if (service?.code !== "no_quorum") return;
  throw new Problem(
    "no_quorum",
    `${service.text}. Run pgraft ctl status to see how to restore the quorum, or when to use pgraft recover`,
  );
}

/** Runs the checks of a request. Returns the nodes whose sessions it would terminate. */
function dryRun(ha: Ha, body: v.InferOutput<typeof DRY_RUN_BODY>): number[] {
  switch (body.kind) {
    case "stop":
      checkMemberStop(ha, body.node);
      return [body.node];
    case "remove":
      checkRemoval(ha, body.node, { force: body.force });
      return [body.node];
    case "task":
      checkMemberTask(ha, taskOf(body.node, body.task, body));
      return [body.node];
    case "failover":
      checkFailover(ha, { target: body.target, allowDataLoss: body.allow_data_loss, ignoreLag: body.ignore_lag });
      return primaryIds(ha);
    default:
      return checkJob(ha, actionOf(body), body.at_ms);
  }
}

/** Returns only the tags that a request sets. An undefined entry would overwrite the node's current value. */
function tagChangesOf(body: v.InferOutput<typeof HA_API["PUT /v1/nodes/:id/tags"]["body"]>): Partial<Tags> {
  const { failover_priority: failoverPriority, cascade_from: cascadeFrom, allow_downtime: _, ...flags } = body;
  const entries = Object.entries({ ...flags, failoverPriority, cascadeFrom });
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
}

function taskOf(
  id: number,
  kind: TaskKind,
  body: Partial<Record<"in_place" | "allow_downtime" | "discard", boolean | undefined>>,
): MemberTaskRequest {
  return {
    id,
    kind,
    inPlace: body.in_place ?? false,
    allowDowntime: body.allow_downtime ?? false,
    discards: body.discard ?? false,
  };
}
