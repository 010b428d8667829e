/**
 * How many of `voters` make a majority.
 *
 * @returns The smallest size at which any two sets of voters overlap.
 */
export function majority(voters: number): number {
  return Math.floor(voters / 2) + 1;
}

/** The highest value that a majority has reached, given one value per voter; `-Infinity` without voters. */
export function majorityValue(values: number[]): number {
  if (values.length === 0) return -Infinity;
  const ascending = values.length === 1 ? values : values.sort((a, b) => a - b);
  return ascending[values.length - majority(values.length)] ?? -Infinity;
}

/** The state of an election, given the votes so far. */
type VoteOutcome = "won" | "lost" | "pending";

/** Whether a majority has granted its vote, can no longer grant it, or is still open. Non-voters are ignored. */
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
