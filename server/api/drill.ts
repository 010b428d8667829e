import type { Route } from "../http/mod.ts";
import {
  checkDrill,
  type HighAvailability,
  historyRecordToJson,
  waitForEpochAfter,
} from "../postgres/mod.ts";
import { Problem } from "../request/mod.ts";
import { DRILL_RESPONSE } from "../schemas/mod.ts";
import { beginCall, createPartProposer, whyNoNewJob } from "../state/mod.ts";
import { type NodeContext, requireHaForChange } from "./context.ts";
import {
  defineRoute,
  EMPTY_BODY,
  jsonAnswers,
  respondWith,
} from "./define_route.ts";

/** Returns the primary that a drill would crash, or throws why there can be none now. */
export function drillTarget(
  context: NodeContext,
  ha: HighAvailability,
): ReturnType<typeof checkDrill> {
  const why = whyNoNewJob(context.machine.schedule(), null);
  if (why !== null) throw new Problem("conflict", why);
  return checkDrill(ha);
}

/** The route of a rehearsed failover. */
export function drillRoute(context: NodeContext): Route {
  return defineRoute({
    method: "POST",
    path: "/v1/drill",
    access: "administer",
    summary:
      "Crash the primary's PostgreSQL if that is safe, and wait for the failover",
    body: EMPTY_BODY,
    answers: jsonAnswers(DRILL_RESPONSE),
    handle: async (_input, call) => {
      const ha = requireHaForChange(context, call);
      await ha.confirm();
      const { id, epoch } = drillTarget(context, ha);
      await beginCall(createPartProposer(context.raft), call.end);
      const lsn = await context.askMember(id, "crash", { epoch });
      const { record, ...next } = await waitForEpochAfter(ha, epoch);
      return respondWith(DRILL_RESPONSE, {
        ...next,
        record: record &&
          historyRecordToJson(record),
        crashed: id,
        acknowledged_lsn: lsn,
      });
    },
  });
}
