/**
 * The commit rule: when a leader may consider an entry committed (paper §5.4.2).
 *
 * @module
 */
import { latestConfiguration } from "./configuration.ts";
import { advanceCommit } from "./entries.ts";
import { termAt } from "./log.ts";
import { majorityValue } from "./quorum.ts";
import { becomeFollower } from "./roles.ts";
import { configurationOf, type Core, type LeaderState } from "./state.ts";
import { transferToBestSuccessor } from "./transfer.ts";

/**
 * Commits the highest entry that is durable on a quorum, if it is of the current term.
 *
 * Counting replicas is not enough for an entry of an older term: a member whose last entry has a newer term could still
 * be elected, and overwrite it (paper, figure 8). Once a quorum holds an entry of the current term, no such member can
 * win. So older entries commit only together with one of this term.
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

/**
 * Returns each voter's last durable index. The leader writes in parallel with its followers, so it too counts only for
 * what it has synced (dissertation §10.2.1). A leader that is removing itself is not listed, and does not count.
 */
function matchesOfVoters(core: Core, leader: LeaderState): number[] {
  const matches: number[] = [];
  for (const member of configurationOf(core).members) {
    if (member.role === "learner") continue;
    // A voter whose progress is unknown has acknowledged nothing.
    const acknowledged = leader.progress.get(member.id)?.match ?? 0;
    matches.push(member.id === core.id ? core.log.stableIndex : acknowledged);
  }
  return matches;
}

/** Whether the current configuration is committed. */
export function isConfigurationCommitted(core: Core): boolean {
  return latestConfiguration(core.configurations).index <= core.commit;
}

/**
 * Steps down if the configuration that was just committed removes this leader. It had to lead until now in order to
 * replicate that entry (paper §6). The transfer spares the others an election timeout.
 */
function stepDownIfRemoved(core: Core, leader: LeaderState): void {
  // `advanceCommit` has set `removedAt` to the configuration's index if it excludes this node.
  if (core.removedAt === 0) return;
  transferToBestSuccessor(core, leader);
  becomeFollower(core, core.term, 0);
}
