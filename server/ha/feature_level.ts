/**
 * Raises the cluster's feature level, the last step of a rolling upgrade of pgraft. Older versions cannot apply what a
 * higher level writes to the Raft log, so every node and standalone router must support it first.
 *
 * @module
 */
import type { CallDeadline } from "../platform/http/call_deadline.ts";
import { Problem } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MemberCall } from "../platform/member_call.ts";
import { type Level, NEWEST_LEVEL } from "../platform/state/level.ts";
import { LEVEL } from "../platform/state/machine.ts";

/** The highest level that a standalone router supports. `caller` names its token. */
export interface RouterLevel {
  readonly caller: string;
  /** Its address. An older release omits it. */
  readonly host?: string;
  readonly maxLevel: number;
}

/** Raises the feature level to the newest that any member has, and resolves with the levels before and after. */
export type RaiseLevel = (
  deadline: CallDeadline,
  options: { readonly isDryRun: boolean },
) => Promise<{ from: number; to: number }>;

/**
 * Registers the remote call that reports this node's level, and returns the function that raises the cluster's.
 *
 * Every node is polled, because its registered level may be outdated: a node that is down may have been downgraded. One
 * that is downgraded between its response and the commit stops at that entry, and says which version it needs.
 */
export function defineLevelRaise(node: LocalNode, routers: () => readonly RouterLevel[]): RaiseLevel {
  const levelCall = new MemberCall(node, "level", (_input: null) => ({ newest: NEWEST_LEVEL, routers: routers() }));
  return async (deadline, { isDryRun }) => {
    const current = await node.read(() => node.state(LEVEL));
    const { answers, missing } = await levelCall.callEach(node.members(), null);
    // Aim for the highest level that any member supports, so that an incomplete upgrade is reported as an error.
    const next = answers.reduce<Level>(
      (best, { answer }) => answer.newest.level > best.level ? answer.newest : best,
      current,
    );

    const outdated = new Set<string>();
    for (const { node: name, answer } of answers) {
      if (answer.newest.level < next.level) outdated.add(name);
      for (const { caller, host = "an unknown address", maxLevel } of answer.routers) {
        if (maxLevel < next.level) outdated.add(`the router at ${host} (${caller})`);
      }
    }

    const blockers = missing.map(({ reason }) => reason);
    if (outdated.size > 0) blockers.unshift(`Upgrade ${[...outdated].join(", ")} to pgraft ${next.since} or later`);
    if (blockers.length > 0) {
      const rule = `The feature level stays at ${current.level} until every node is reachable and supports a ` +
        "higher level";
      throw new Problem("conflict", [rule, ...blockers].join(". "));
    }
    if (!isDryRun) await node.internal.proposeStep(LEVEL, next, deadline);
    return { from: current.level, to: next.level };
  };
}
