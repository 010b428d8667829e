import { assert, assertEquals } from "@std/assert";
import { nextRandom } from "../../base/mod.ts";
import { countVotes, majority, majorityValue } from "./quorum.ts";

/** A voter's answer: granted, refused, or none yet. */
type Vote = boolean | null;

/** Every combination of answers from this many voters. */
function allBallots(size: number): Vote[][] {
  if (size === 0) return [[]];
  return allBallots(size - 1).flatMap((ballot) => [true, false, null].map((vote) => [...ballot, vote]));
}

function naiveCount(ballot: readonly Vote[]): string {
  const needed = Math.floor(ballot.length / 2) + 1;
  const granted = ballot.filter((vote) => vote === true).length;
  const outstanding = ballot.filter((vote) => vote === null).length;
  if (granted >= needed) return "won";
  return granted + outstanding >= needed ? "pending" : "lost";
}

/** Counts a ballot of the voters 1, 2, 3 and so on, together with any votes of non-members, by node ID. */
function count(ballot: readonly Vote[], outsiders: ReadonlyMap<number, boolean> = new Map()): string {
  const voters = ballot.map((_, i) => i + 1);
  const votes = new Map(outsiders);
  for (const [i, vote] of ballot.entries()) {
    if (vote !== null) votes.set(i + 1, vote);
  }
  return countVotes(voters, votes);
}

const BALLOTS = [0, 1, 2, 3, 4, 5].flatMap(allBallots);

Deno.test("majority() is the smallest number above half of the voters", () => {
  for (let voters = 1; voters <= 31; voters++) {
    const needed = majority(voters);

    assert(needed > voters / 2, `${needed} of ${voters} are too few`);
    assert(needed - 1 <= voters / 2, `${needed} of ${voters} are too many`);
  }
});

Deno.test("majorityValue() is the highest value that a majority has reached", () => {
  const random = { state: 1 }; // A fixed seed.
  const randomBelow = (limit: number): number => Math.floor(nextRandom(random) * limit);

  for (let run = 0; run < 2000; run++) {
    // One to seven voters, with few distinct values, so that ties are common.
    const values = Array.from({ length: 1 + run % 7 }, () => randomBelow(5));
    const reachedByMajority = values.filter((value) => {
      return values.filter((other) => other >= value).length >= majority(values.length);
    });

    assertEquals(majorityValue([...values]), Math.max(...reachedByMajority), `of ${values}`);
  }
});

Deno.test("majorityValue() is -Infinity without voters", () => {
  assertEquals(majorityValue([]), -Infinity);
});

Deno.test("countVotes() agrees with a naive count for every ballot of up to five voters", () => {
  for (const ballot of BALLOTS) {
    assertEquals(count(ballot), naiveCount(ballot), JSON.stringify(ballot));
  }
});

Deno.test("countVotes() ignores the votes of non-members", () => {
  const outsiders = new Map([[99, true], [98, false]]);

  for (const ballot of BALLOTS) {
    assertEquals(count(ballot, outsiders), naiveCount(ballot), JSON.stringify(ballot));
  }
});
