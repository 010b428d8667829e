/**
 * The routes that list the replication slots and the audit logs of all nodes. A node that does not respond is listed
 * under `missing`, and does not fail the request.
 *
 * @module
 */
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { MemberCall } from "../../platform/member_call.ts";
import { querySlots } from "../measure/server_facts.ts";
import { HEALTH_API } from "../schemas.ts";
import type { Health } from "./health.ts";

/** Binds the routes, and registers the remote calls with which other nodes fetch this node's part. */
export function inspectRoutes({ node, ha }: Health): Route[] {
  const slotsCall = new MemberCall(node, "slots", (_input: null) => ha.inspect(querySlots));
  const auditCall = new MemberCall(node, "audit", (limit: number) => node.audit.changes().slice(-limit));

  return bindRoutes(HEALTH_API, {
    "GET /v1/slots": async (params) => {
      const { answers, missing } = await slotsCall.callEach(chosenMembers(node, params.node), null);
      const slots = answers.flatMap(({ answer, ...member }) => answer.map((slot) => ({ ...member, ...slot })));
      return { slots, missing };
    },
    "GET /v1/audit": async ({ limit }) => {
      // The newest calls may all be on one node, so each node is asked for the full limit.
      const { answers, missing } = await auditCall.callEach(node.members(), limit);
      const calls = answers.flatMap(({ answer, ...member }) =>
        answer.map(({ atMs, summary, ...call }) => ({ ...member, ...call, at_ms: atMs, request: summary }))
      );
      const newestFirst = calls.sort((a, b) => b.at_ms - a.at_ms);
      return { calls: newestFirst.slice(0, limit), missing };
    },
  });
}

/** Returns the node with the ID `only`, or all database nodes for null. */
export function chosenMembers(node: LocalNode, only: number | null): ReturnType<LocalNode["members"]> {
  if (only === null) return node.members().filter(({ kind }) => kind === "database");

  const member = node.members().find(({ id }) => id === only);
  if (!member) throw new Problem("not_found", `Node ${only} is not a member of the cluster`);
  return [member];
}
