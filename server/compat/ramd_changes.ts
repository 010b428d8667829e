/**
 * ramd's routes that change the cluster. Each calls the same operation as pgraft's own API, with the same safety
 * checks, and returns the result in ramd's format.
 *
 * ramd is the failover daemon that accompanied the original pgraft extension.
 *
 * @module
 */
import * as v from "valibot";
import { formatHostPort, parseHostPort } from "../../base/mod.ts";
import { currentPrimary, requiredStandbyCount } from "../../pg/cluster/mod.ts";
import { assessPrimary } from "../../pg/policy/mod.ts";
import { setSynchronousMode } from "../cluster_config/change.ts";
import { CLUSTER } from "../ha/state.ts";
import type { Members } from "../members/members.ts";
import { failOver } from "../operations/failover.ts";
import { setMaintenance } from "../operations/node.ts";
import { requireRaftQuorum } from "../operations/routes.ts";
import { type PrimaryChangeResult, switchOver } from "../operations/switchover.ts";
import { EMPTY_BODY, type JsonOf, MEMBER_ID, MEMBER_ID_FIELD } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { defineRoute, type Route, type RouteCall } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { reloadConfigFile } from "../platform/observe_routes.ts";
import { unixSeconds } from "../status/service.ts";
import {
  RAMD_FAILOVER_RESPONSE,
  RAMD_MAINTENANCE_RESPONSE,
  RAMD_MEMBERSHIP_RESPONSE,
  RAMD_RELOAD_RESPONSE,
  RAMD_SWITCHOVER_RESPONSE,
  RAMD_SYNC_RESPONSE,
} from "./ramd_schemas.ts";
import { ramdMaintenanceOf, ramdSyncOf, requireRamdNode } from "./ramd_status.ts";

const SYNC_BODY = v.strictObject({
  mode: v.picklist(["off", "local", "remote_write", "on"]),
  num_sync_standbys: v.optional(v.number()),
});
const ADD_BODY = v.strictObject({
  node_id: MEMBER_ID_FIELD,
  hostname: v.optional(v.string()),
  address: v.string(),
  port: v.number(),
});

export function ramdChangeRoutes(members: Members): Route[] {
  return [
    defineRoute("POST /api/v1/promote/:id", {
      access: "operate",
      summary: "ramd: switch over to a node",
      body: EMPTY_BODY,
      response: RAMD_SWITCHOVER_RESPONSE,
      params: MEMBER_ID,
    }, async ({ id }, call) => {
      requireRamdNode(members.ha, id);
      return switchoverResponse(await switchOver(members.ha.forCall(call), id));
    }),
    defineRoute("POST /api/v1/demote/:id", {
      access: "operate",
      summary: "ramd: switch over from a node",
      body: EMPTY_BODY,
      response: RAMD_SWITCHOVER_RESPONSE,
      params: MEMBER_ID,
    }, async ({ id }, call) => {
      requireRamdNode(members.ha, id);
      const anyTarget = null;
      return switchoverResponse(await switchOver(members.ha.forCall(call), anyTarget, id));
    }),
    defineRoute("POST /api/v1/failover", {
      access: "administer",
      summary: "ramd: fail over if the primary has failed or a target is specified",
      body: v.strictObject({ target_node: v.optional(MEMBER_ID_FIELD) }),
      response: RAMD_FAILOVER_RESPONSE,
    }, ({ body }, call) => failOverIfNeeded(members, body.target_node ?? null, call)),
    defineRoute("POST /api/v1/maintenance/:id", {
      access: "operate",
      summary: "ramd: enable or disable maintenance mode on a node",
      body: v.strictObject({ enabled: v.boolean() }),
      response: RAMD_MAINTENANCE_RESPONSE,
      params: MEMBER_ID,
    }, async ({ id, body }, call) => {
      await setMaintenance(members.ha.forCall(call), id, body.enabled);
      return ramdMaintenanceOf(members.ha, id);
    }),
    defineRoute("POST /api/v1/replication/sync", {
      access: "administer",
      summary: "ramd: enable or disable synchronous replication",
      body: SYNC_BODY,
      response: RAMD_SYNC_RESPONSE,
    }, ({ body }, call) => setSync(members, body, call)),
    defineRoute("POST /api/v1/config/reload", {
      access: "operate",
      summary: "ramd: reload this node's configuration file",
      body: EMPTY_BODY,
      response: RAMD_RELOAD_RESPONSE,
    }, () => reload(members.node)),
    defineRoute("POST /api/v1/cluster/add-node", {
      access: "administer",
      summary: "ramd: add a running node by its Raft address",
      body: ADD_BODY,
      response: RAMD_MEMBERSHIP_RESPONSE,
    }, ({ body }, call) => addNode(members, body, call)),
    defineRoute("POST /api/v1/cluster/remove-node", {
      access: "administer",
      summary: "ramd: remove a node",
      body: v.strictObject({ node_id: MEMBER_ID_FIELD }),
      response: RAMD_MEMBERSHIP_RESPONSE,
    }, async ({ body }, { deadline }) => {
      const id = body.node_id;
      members.node.requireMember();
      const { name } = requireRamdNode(members.ha, id);
      await members.remove(id, deadline);
      return { success: true, message: `${name} was removed`, node_id: id };
    }),
    {
      method: "POST",
      path: "/api/v1/bootstrap/primary",
      access: "administer",
      summary: "ramd: bootstrap the primary (always rejected, because bootstrap is automatic)",
      answers: { 409: { summary: "An error that states whether the cluster is already bootstrapped", schema: {} } },
      handle: () => {
        throw new Problem(
          "conflict",
          members.node.state(CLUSTER).systemId === null
            ? "The cluster bootstraps automatically; see /v1/explain for what it is waiting for"
            : "The cluster is already bootstrapped; nothing was changed",
        );
      },
    },
  ];
}

function switchoverResponse({ primary, record }: PrimaryChangeResult): JsonOf<typeof RAMD_SWITCHOVER_RESPONSE> {
  const response = {
    status: "success",
    message: `Node ${primary} is the primary`,
    promoted_node_id: primary,
  } as const;
  return record ? { ...response, demoted_node_id: record.from } : response;
}

/** Fails over if the primary is lost, or if `target` names another member. Never accepts data loss. */
async function failOverIfNeeded(
  members: Members,
  target: number | null,
  call: RouteCall,
): Promise<JsonOf<typeof RAMD_FAILOVER_RESPONSE>> {
  const ha = members.ha.forCall(call);
  requireRaftQuorum(ha);
  // Catch up with the Raft log, so that the decision is not based on a former primary.
  await ha.confirm();

  const current = currentPrimary(ha.state())?.id;
  const requestAllowsCurrent = current !== undefined && (target === null || target === current);
  if (requestAllowsCurrent && assessPrimary(ha.state(), ha.policy.evaluate().input).kind !== "lost") {
    return { status: "no_action", message: `Node ${current} remains the primary` };
  }
  const { primary } = await failOver(ha, { target, allowDataLoss: false });
  return {
    status: "success",
    message: `Node ${primary} is the primary`,
    new_primary_id: primary,
    failover_time: unixSeconds(),
  };
}

/** Turns synchronous replication on or off. pgraft derives the number of standbys, so `count` is only verified. */
async function setSync(
  members: Members,
  { mode, num_sync_standbys: count }: v.InferOutput<typeof SYNC_BODY>,
  call: RouteCall,
): Promise<JsonOf<typeof RAMD_SYNC_RESPONSE>> {
  const ha = await members.ha.confirmedFor(call);
  const state = ha.state();
  const isOff = mode === "off" || mode === "local";
  // ramd cannot express strict mode, so a request to turn replication on keeps that mode if it is set.
  const enabledMode = state.mode === "off" ? "quorum" : state.mode;
  const required = requiredStandbyCount({ ...state, mode: enabledMode });
  if (!isOff && count !== undefined && count !== required) {
    throw new Problem("bad_request", `num_sync_standbys: must be ${required} for this number of nodes; omit the field`);
  }
  await setSynchronousMode(ha, isOff ? "off" : enabledMode, { author: call.identity.caller, comment: "" });
  return ramdSyncOf(members.ha);
}

function reloadStatus(changedCount: number, appliedCount: number): JsonOf<typeof RAMD_RELOAD_RESPONSE>["status"] {
  if (changedCount === 0) return "no_changes";
  return appliedCount < changedCount ? "partial" : "success";
}

async function reload(node: LocalNode): Promise<JsonOf<typeof RAMD_RELOAD_RESPONSE>> {
  const { changed, applied } = await reloadConfigFile(node);
  return {
    status: reloadStatus(changed.length, applied.length),
    reload_time: unixSeconds(),
    changes_detected: changed.length,
    changes_applied: applied.length,
  };
}

async function addNode(
  members: Members,
  { node_id: id, address: host, port }: v.InferOutput<typeof ADD_BODY>,
  { deadline }: RouteCall,
): Promise<JsonOf<typeof RAMD_MEMBERSHIP_RESPONSE>> {
  const address = formatHostPort({ host, port });
  if (parseHostPort(address) === null) throw new Problem("bad_request", "address, port: expected a host and a port");
  members.node.requireMember();
  const existing = members.node.status().members.find((member) => member.id === id || member.address === address);
  if (existing) throw new Problem("conflict", `Node ${existing.id} at ${existing.address} is already in the cluster`);
  await members.add({ id, address }, deadline);
  return { success: true, message: `Node ${id} was added`, node_id: id };
}
