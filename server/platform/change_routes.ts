/**
 * Lets a client that never received the response to a change find out whether it happened, or make sure that it never
 * will. A change is identified by its `Idempotency-Key`.
 *
 * @module
 */
import { shortDigestOf } from "./http/digest.ts";
import { bindRoutes, type Route } from "./http/route.ts";
import { type ChangeJson, PLATFORM_API } from "./http/schemas.ts";
import type { LocalNode } from "./local_node.ts";

export function changeRoutes(node: LocalNode): Route[] {
  return bindRoutes(PLATFORM_API, {
    "GET /v1/changes/:id": ({ id }) => getChangeState(node, id),
    "DELETE /v1/changes/:id": async ({ id }, { deadline }) => {
      node.requireMember();
      // The cancellation and the change compete for the same key in the Raft log. The state shows which came first.
      await node.internal.cancel(shortDigestOf(id), deadline);
      return await getChangeState(node, id);
    },
  });
}

async function getChangeState(node: LocalNode, id: string): Promise<ChangeJson> {
  const change = await node.read(() => node.machine.change(shortDigestOf(id)));
  if (change.kind === "refused") return { id, state: change.kind, reason: change.why };
  return { id, state: change.kind };
}
