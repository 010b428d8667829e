import type { Route, RouteResponse } from "../http/mod.ts";
import { type CallDeadline, shortDigestOf } from "../request/mod.ts";
import { CHANGE_RESPONSE } from "../schemas/mod.ts";
import { cancelChange, createPartProposer } from "../state/mod.ts";
import { type NodeContext, requireMember } from "./context.ts";
import {
  defineRoute,
  jsonAnswers,
  respondWith,
  stringParameter,
} from "./define_route.ts";
import { readWithConsistency } from "./read_consistency.ts";

const ID = { id: stringParameter("The Idempotency-Key of the change") };

/** The routes to query or cancel a change whose response the client never received. */
export function changeRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/changes/:id",
      access: "read",
      summary: "The outcome of a change",
      params: ID,
      answers: jsonAnswers(CHANGE_RESPONSE),
      handle: ({ params }) => getChangeState(context, params.id),
    }),
    defineRoute({
      method: "DELETE",
      path: "/v1/changes/:id",
      access: "operate",
      summary: "Cancel a change that is not committed yet",
      params: ID,
      answers: jsonAnswers(CHANGE_RESPONSE),
      handle: ({ params }, { end }) => cancel(context, params.id, end),
    }),
  ];
}

async function getChangeState(
  context: NodeContext,
  id: string,
): Promise<RouteResponse> {
  const { machine } = context;
  const { kind, ...more } = await readWithConsistency(
    context,
    false,
    () => machine.change(shortDigestOf(id)),
  );
  return respondWith(CHANGE_RESPONSE, { id, state: kind, ...more });
}

async function cancel(
  context: NodeContext,
  id: string,
  end: CallDeadline,
): Promise<RouteResponse> {
  requireMember(context);
  await cancelChange(createPartProposer(context.raft), shortDigestOf(id), end);
  return await getChangeState(context, id);
}
