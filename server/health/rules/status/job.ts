/**
 * The health rule that reminds operators of scheduled and running switchovers and rolling restarts.
 *
 * @module
 */
import { isActiveJob } from "../../../ha/requests/schedule.ts";
import type { Facts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";

export const JOB_RULES: readonly Rule[] = [
  { check: "changes", cluster: checkJobs },
];

function* checkJobs({ jobs }: Facts): Drafts {
  const notice = { severity: "notice", code: "job", command: "pgraft ctl restart jobs" } as const;
  for (const { kind, state, at_ms: startAtMs, what: action, text: progress, author } of jobs.filter(isActiveJob)) {
    if (state === "waiting" && startAtMs !== null) {
      const startTime = new Date(startAtMs).toISOString();
      yield { ...notice, title: `a ${kind} is scheduled`, text: `${author} scheduled "${action}" for ${startTime}` };
    } else {
      yield { ...notice, title: `a ${kind} is in progress`, text: progress || action };
    }
  }
}
