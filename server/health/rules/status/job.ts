/**
 * Health rules for scheduled and running switchovers and restarts, and for the routers that delay them.
 *
 * @module
 */
import { nodeArgument } from "../../../../base/mod.ts";
import { isActiveJob } from "../../../operations/schedule.ts";
import type { Facts, MemberFacts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";

export const JOB_RULES: readonly Rule[] = [
  { check: "changes", cluster: checkJobs },
  { check: "changes", member: checkOwnRouterDelay, cluster: checkStandaloneRouterDelay },
];

function* checkJobs({ jobs }: Facts): Drafts {
  const notice = { severity: "notice", code: "job", command: "pgraft ctl restart jobs" } as const;
  for (
    const { kind, state, at_ms: startAtMs, description: action, text: progress, author } of jobs.filter(isActiveJob)
  ) {
    if (state === "waiting" && startAtMs !== null) {
      const startTime = new Date(startAtMs).toISOString();
      yield { ...notice, title: `a ${kind} is scheduled`, text: `${author} scheduled "${action}" for ${startTime}` };
    } else {
      yield { ...notice, title: `a ${kind} is in progress`, text: progress || action };
    }
  }
}

const DELAY_TEXT = "The router has not paused its sessions yet, which can take minutes if it has thousands";

function* checkOwnRouterDelay({ id, name, delayingRouters }: MemberFacts): Drafts {
  if (!delayingRouters?.hasOwn) return;
  yield {
    severity: "warning",
    code: "router_delay",
    title: `the router on ${name} is delaying a switchover or restart`,
    text: DELAY_TEXT,
    command: `pgraft ctl logs ${nodeArgument(id, name)}`,
  };
}

/** A standalone router reports to every node, so several nodes may name the same one. */
function* checkStandaloneRouterDelay({ members }: Facts): Drafts {
  const routers = members.flatMap(({ delayingRouters }) => delayingRouters?.standalone ?? []);
  const names = new Set(routers.map(({ caller, host }) => `${host} (${caller})`));
  if (names.size === 0) return;
  const subject = names.size === 1 ? "the standalone router" : "the standalone routers";
  yield {
    severity: "warning",
    code: "router_delay",
    title: `a switchover or restart is waiting for ${subject} at ${[...names].join(", ")}`,
    text: `${DELAY_TEXT}. If you do not know the router, revoke its token, which also ends the wait`,
    command: "pgraft ctl token list",
  };
}
