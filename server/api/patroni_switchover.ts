import * as v from "valibot";
import { currentPrimary } from "../../pg/cluster/mod.ts";
import type { Route, RouteCall, RouteResponse } from "../http/mod.ts";
import { failOver, switchOver } from "../postgres/mod.ts";
import { Problem } from "../request/mod.ts";
import { type NodeContext, requireHaForChange } from "./context.ts";
import { defineRoute, jsonBody } from "./define_route.ts";
import { requireMajority } from "./ha.ts";
import { nameOfMember } from "./member_views.ts";
import {
  recodeProblem,
  respondWithText,
  textAnswers,
} from "./patroni_format.ts";
import { nextScheduledJob, parseScheduledTime } from "./patroni_schedule.ts";
import { scheduleJob } from "./schedule.ts";

/** Null counts as left out. */
const TEXT = v.optional(v.nullable(v.string()));
const BODY = v.strictObject({
  leader: TEXT,
  candidate: TEXT,
  member: TEXT,
  scheduled_at: TEXT,
});

type Body = v.InferOutput<typeof BODY>;

/** Patroni's routes that change the primary. */
export function patroniSwitchoverRoutes(context: NodeContext): Route[] {
  const handleWith = (run: typeof handleSwitchover) =>
  (
    { body }: { readonly body: Body },
    call: RouteCall,
  ): Promise<RouteResponse> =>
    run(context, body, call).catch((error) => {
      const code = call.end.hasCommitted() ? "not_done" : "precondition_failed";
      throw recodeProblem(error, "conflict", code);
    });
  return [
    defineRoute({
      method: "POST",
      path: "/switchover",
      access: "operate",
      anyContentType: true,
      summary: "Patroni: switch over from `leader`",
      body: jsonBody(BODY),
      answers: textAnswers(
        "The new primary is open, or the switchover is scheduled",
        [200, 202],
      ),
      handle: handleWith(handleSwitchover),
    }),
    defineRoute({
      method: "POST",
      path: "/failover",
      access: "administer",
      summary: "Patroni: fail over to `candidate`, if no commit can be lost",
      body: jsonBody(BODY),
      answers: textAnswers("The new primary is open"),
      handle: handleWith(handleFailover),
    }),
  ];
}

async function handleSwitchover(
  context: NodeContext,
  body: Body,
  call: RouteCall,
): Promise<RouteResponse> {
  if (!body.leader) {
    throw new Problem("bad_request", "leader: name the present primary");
  }
  const ha = requireHaForChange(context, call);
  await ha.confirm();
  const from = currentPrimary(ha.state())?.id;
  if (from === undefined || nameOfMember(context, from) !== body.leader) {
    throw new Problem("conflict", "leader name does not match; see /cluster");
  }
  const target = candidateOf(context, body);
  if (typeof body.scheduled_at === "string") {
    const atMs = parseScheduledTime(body.scheduled_at, Date.now());
    if (nextScheduledJob(context, "switchover", from)) {
      throw new Problem(
        "conflict",
        "A switchover is scheduled already; DELETE /switchover first",
      );
    }
    await scheduleJob(
      context,
      call,
      { kind: "switchover", target, from },
      atMs,
    );
    return respondWithText("Switchover scheduled", 202);
  }
  const { primary } = await switchOver(ha, target, from);
  const name = nameOfMember(context, primary);
  if (primary !== from) {
    return respondWithText(`Successfully switched over to "${name}"`);
  }
  throw new Problem(
    "conflict",
    `Switchover failed: ${name} is the primary again; see /v1/failover/history`,
  );
}

async function handleFailover(
  context: NodeContext,
  body: Body,
  call: RouteCall,
): Promise<RouteResponse> {
  if (!body.candidate && !body.member) {
    throw new Problem("bad_request", "candidate: name the new primary");
  }
  if (body.leader) return await handleSwitchover(context, body, call);
  if (typeof body.scheduled_at === "string") {
    throw new Problem(
      "bad_request",
      "scheduled_at: only a switchover can be scheduled",
    );
  }
  const ha = requireHaForChange(context, call);
  requireMajority(context);
  const target = candidateOf(context, body);
  const { primary } = await failOver(ha, { target, allowDataLoss: false });
  return respondWithText(
    `Successfully failed over to "${nameOfMember(context, primary)}"`,
  );
}

function candidateOf(
  context: NodeContext,
  { candidate, member }: Body,
): number | null {
  const name = candidate || member;
  if (!name) return null;
  const id = context.machine.cluster().members.keys().find((one) =>
    nameOfMember(context, one) === name
  );
  if (id !== undefined) return id;
  throw new Problem("conflict", "candidate does not exist; see /cluster");
}
