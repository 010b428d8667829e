import { latestConfiguration } from "./configuration.ts";
import { advanceCommit } from "./entries.ts";
import { termAt } from "./log.ts";
import { majorityValue } from "./quorum.ts";
import { becomeFollower } from "./roles.ts";
import { configurationOf, type Core, type LeaderState } from "./state.ts";
import { transferToBestSuccessor } from "./transfer.ts";

/**
 * Commits the highest entry that a majority holds, if it is of the current term. Older entries commit only together
 * with the first entry of this term (paper §5.4.2). The leader's own copy counts once it is durable.
 */
export function maybeCommit(core: Core): void {
  const { leader } = core;
  if (!leader) return;
  const index = majorityValue(matchesOfVoters(core, leader));
  if (index <= core.commit || termAt(core.log, index) !== core.term) return;
  const configurationWasCommitted = isConfigurationCommitted(core);
  advanceCommit(core, index);
  if (!configurationWasCommitted && isConfigurationCommitted(core)) stepDownIfRemoved(core, leader);
}

function matchesOfVoters(core: Core, leader: LeaderState): number[] {
  const matches: number[] = [];
  for (const member of configurationOf(core).members) {
    if (member.role === "learner") continue;
    matches.push(member.id === core.id ? core.log.stableIndex : leader.progress.get(member.id)?.match ?? 0);
  }
  return matches;
}

/** Whether the current configuration is committed. */
export function isConfigurationCommitted(core: Core): boolean {
  return latestConfiguration(core.configurations).index <= core.commit;
}

/** A leader that removed itself steps down when the removal is committed (paper §6). */
function stepDownIfRemoved(core: Core, leader: LeaderState): void {
  if (core.removedAt === 0) return;
  transferToBestSuccessor(core, leader);
  becomeFollower(core, core.term, 0);
}
