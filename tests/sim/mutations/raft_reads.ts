import type { RaftBug } from "./patch.ts";

/** Bugs in linearizable reads. */
export const READ_BUGS: readonly RaftBug[] = [
  {
    name: "read_before_own_commit",
    wrong: "A new leader answers reads before it has committed an entry of its own term.",
    standsFor: "dissertation §6.4: read index of a new leader",
    edits: [
      {
        file: "raft/core/reads.ts",
        old: `  if (leader.queuedReads.length === 0) return false;
  if (core.commit < leader.termStartIndex) return false;`,
        new: "  if (leader.queuedReads.length === 0) return false;",
      },
    ],
  },
  {
    name: "read_round_reused",
    wrong: "All reads of a term share one round: answers from before a read confirm it.",
    standsFor: "read confirmed by an acknowledgement of an older round",
    edits: [{
      file: "raft/core/reads.ts",
      old: `  leader.round += 1;
`,
      new: "",
    }],
  },
  {
    name: "read_request_id_reused",
    wrong: "A restarted process numbers its reads anew, and takes the answer to its former self.",
    standsFor: "re-used read request id",
    edits: [{ file: "raft/node/driver.ts", old: "1 + randomBelow(ports.random, RANDOM_BOUND)", new: "1" }],
  },
  {
    name: "read_before_apply",
    wrong: "A read is answered before its index is applied.",
    standsFor: "read served before apply reached the read index",
    edits: [{ file: "raft/node/driver.ts", old: "applier.restoring ? 0 : applier.applied", new: "Infinity" }],
  },
  {
    name: "read_without_confirmation",
    wrong: "A leader answers reads without asking whether it still leads.",
    standsFor: "stale leader answers local reads",
    edits: [
      {
        file: "raft/core/reads.ts",
        old: "perVoter(core, leader, leader.round, (progress) => progress.ackedRound)",
        new: "perVoter(core, leader, leader.round, () => leader.round)",
      },
    ],
  },
  {
    name: "learners_confirm_reads",
    wrong: "Learners count among those that confirm a leader.",
    standsFor: "read quorum counts wrong members",
    edits: [{
      file: "raft/core/reads.ts",
      old: `    if (member.role === "learner") continue;
`,
      new: "",
    }],
  },
];
