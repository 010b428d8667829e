import { type Answer, jsonAnswer, type Route } from "../http/mod.ts";
import { type CallEnd, digestOf, Problem } from "../request/mod.ts";
import { cancelChange, commonProtocol, proposeTo } from "../state/mod.ts";
import { type NodeContext, requireMember } from "./context.ts";
import { anyText, defineRoute } from "./define_route.ts";
import { readAs } from "./read_consistency.ts";
import * as answers from "./responses.ts";

/** The first protocol version in which members commit a change with its idempotency key. */
const KEYS_PROTOCOL = 2;
const ID = { id: anyText("The Idempotency-Key of the change") };

/** The routes to query or cancel a change whose response the client never received. */
export function changeRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/changes/:id",
      access: "read",
      summary: "The outcome of a change",
      params: ID,
      answers: answers.CHANGE,
      handle: ({ params }) => tell(context, params.id),
    }),
    defineRoute({
      method: "DELETE",
      path: "/v1/changes/:id",
      access: "operate",
      summary: "Cancel a change that is not committed yet",
      params: ID,
      answers: answers.CHANGE,
      handle: ({ params }, { end }) => cancel(context, params.id, end),
    }),
  ];
}

async function tell(context: NodeContext, id: string): Promise<Answer> {
  const { machine } = context;
  const { kind, ...more } = await readAs(
    context,
    false,
    () => machine.change(digestOf(id)),
  );
  return jsonAnswer({ id, state: kind, ...more });
}

async function cancel(
  context: NodeContext,
  id: string,
  end: CallEnd,
): Promise<Answer> {
  requireMember(context);
  const { machine, raft } = context;
  const told = machine.members();
  // A member that has not registered has not served any request yet.
  const members = raft.status().members.filter(({ id }) => told.has(id));
  if (commonProtocol(told, members) < KEYS_PROTOCOL) {
    throw new Problem(
      "conflict",
      "Members of version 0.1.0 commit changes without idempotency keys, so the change cannot be cancelled: check whether it happened",
    );
  }
  await cancelChange(proposeTo(raft), digestOf(id), end);
  return await tell(context, id);
}
