/**
 * Quorum arithmetic, shared by elections, commits, reads and the leader's liveness check.
 *
 * @module
 */

/** Returns the size of a quorum: the smallest size at which any two sets of voters overlap. */
export function majority(voters: number): number {
  return Math.floor(voters / 2) + 1;
}

/**
 * Returns the highest value that a quorum has reached, given one value per voter, or `-Infinity` without voters. For
 * the match indexes 9, 4 and 7, that is 7. Sorts `values` in place.
 */
export function majorityValue(values: number[]): number {
  if (values.length === 0) return -Infinity;
  const ascending = values.length === 1 ? values : values.sort((a, b) => a - b);
  return ascending[values.length - majority(values.length)] ?? -Infinity;
}

/** The state of an election, given the votes so far. */
type VoteOutcome = "won" | "lost" | "pending";

/** Tallies an election. It is lost once too few votes remain for a quorum. Votes of non-voters are ignored. */
export function countVotes(voters: readonly number[], votes: ReadonlyMap<number, boolean>): VoteOutcome {
  const needed = majority(voters.length);
  let granted = 0;
  let refused = 0;
  for (const voter of voters) {
    const vote = votes.get(voter);
    if (vote === true) granted++;
    if (vote === false) refused++;
  }
  if (voters.length > 0 && granted >= needed) return "won";
  return voters.length - refused < needed ? "lost" : "pending";
}
