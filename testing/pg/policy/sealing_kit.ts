import { invariant } from "../../../base/mod.ts";
import {
  applyCommand,
  type ClusterState,
  type Tags,
} from "../../../pg/cluster/mod.ts";
import { decide } from "../../../pg/policy/decide.ts";
import type { Observation } from "../../../pg/policy/report.ts";
import {
  alive,
  member,
  membersById,
  policyInput,
  rule,
  sealedReport,
  sealingState,
} from "./policy_kit.ts";

/** What the leader sees of members, by their numbers. */
export type ObservedMembers = Record<number, Observation>;
/** What is decided, and about whom. */
export type SealingOutcome = readonly [string | null, number | null];

/** What is decided in an attempt, and whom it is about. */
export function outcome(
  seen: ObservedMembers,
  state = sealingState(),
  phaseMs = 10_000,
): SealingOutcome {
  const { command, findings } = decide(state, policyInput(seen, { phaseMs }));
  if (command?.type === "grant") {
    // What is decided must also be taken (R2).
    const { result } = applyCommand(state, command);
    invariant(result.kind === "done", "what is decided is refused");
    return ["grant", command.winner.id];
  }
  if (command?.type === "catch_up") {
    return ["catch_up", command.catchUp?.target.id ?? null];
  }
  return [findings[0]?.code ?? null, null];
}

/** Members that are sealed, where their logs end. */
export function membersSealedAt(
  lsns: Readonly<Record<number, number>>,
): ObservedMembers {
  return Object.fromEntries(
    Object.entries(lsns).map(([id, lsn]) => [
      id,
      alive(sealedReport(Number(id), lsn)),
    ]),
  );
}

/** An attempt of five nodes on epoch 2: node 1 needed two of the others. */
export function fiveNodes(
  tags: Readonly<Record<number, Partial<Tags>>> = {},
): ClusterState {
  return sealingState({
    members: membersById(
      ...[1, 2, 3, 4, 5].map((id) => member(id, { tags: tags[id] ?? {} })),
    ),
    rules: [rule([2, 3, 4, 5], 2)],
  });
}
