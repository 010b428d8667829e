import type { CallDeadline } from "../platform/http/call_deadline.ts";
import { Problem } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { Question } from "../platform/question.ts";
import { type Level, NEWEST_LEVEL } from "../platform/state/level.ts";
import { LEVEL } from "../platform/state/machine.ts";

/** A router that runs alone, by the token that it uses. */
export interface RouterLevel {
  readonly caller: string;
  readonly maxLevel: number;
}

/** Raises the feature level to the newest that any member has, and resolves with the levels before and after. */
export type RaiseLevel = (deadline: CallDeadline, isDryRun: boolean) => Promise<{ from: number; to: number }>;

/**
 * Each member is asked, because what it has registered is not enough: one that is down may have had the old package put
 * back. If that happens between its answer and the commit, it stops at that entry, and says which version it needs.
 */
export function defineLevelRaise(node: LocalNode, routers: () => readonly RouterLevel[]): RaiseLevel {
  const question = new Question(node, "level", (_input: null) => ({ newest: NEWEST_LEVEL, routers: routers() }));
  return async (deadline, isDryRun) => {
    const current = await node.read(() => node.state(LEVEL));
    const { answers, missing } = await question.askEach(node.members(), null);
    const next = answers.reduce<Level>(
      (best, { answer }) => answer.newest.level > best.level ? answer.newest : best,
      current,
    );
    const behind = new Set(answers.flatMap(({ member, answer }) => [
      ...answer.newest.level < next.level ? [member] : [],
      ...answer.routers.filter(({ maxLevel }) => maxLevel < next.level).map(({ caller }) =>
        `the router with ${caller}`
      ),
    ]));
    const obstacles = [
      ...behind.size > 0 ? [`Upgrade ${[...behind].join(", ")} to pgraft ${next.since} or later`] : [],
      ...missing.map(({ why }) => why),
    ];
    if (obstacles.length > 0) {
      const rule = `The feature level stays at ${current.level} until every member answers and can go higher`;
      throw new Problem("conflict", [rule, ...obstacles].join(". "));
    }
    if (!isDryRun) await node.internal.proposeStep(LEVEL, next, deadline);
    return { from: current.level, to: next.level };
  };
}
