import { invariant } from "../../../../base/mod.ts";
import { applyCommand, type ClusterState, type Tags } from "../../../../pg/cluster/mod.ts";
import { decide, type Observation } from "../../../../pg/policy/mod.ts";
import { member, membersById, rule, sealingState } from "../cluster/state_kit.ts";
import { alive, policyInput, sealedReport } from "./policy_kit.ts";

/** The leader's observations, by member id. */
export type ObservedMembers = Record<number, Observation>;
/** A decision's command type or finding code, and the id of the chosen member. */
export type SealingOutcome = readonly [string | null, number | null];

/** Runs the policy during a failover attempt and summarizes its decision. */
export function outcome(seen: ObservedMembers, state = sealingState(), phaseMs = 10_000): SealingOutcome {
  const input = policyInput(seen, { phaseMs });
  const { command, findings: [finding] } = decide(state, input);
  if (command?.type === "grant") {
    // The state machine must accept the policy's command (R2).
    const { result } = applyCommand(state, command);
    invariant(result.kind === "done", "what is decided is refused");
    return ["grant", command.winner.id];
  }
  if (command?.type === "catch_up") {
    return ["catch_up", command.catchUp?.target.id ?? null];
  }
  return [finding?.kind ?? null, null];
}

/** Builds observations of sealed members from their WAL end positions. */
export function membersSealedAt(lsns: Readonly<Record<number, number>>): ObservedMembers {
  return Object.fromEntries(Object.entries(lsns).map(([id, lsn]) => [id, alive(sealedReport(Number(id), lsn))]));
}

/** A failover attempt for epoch 2 with five nodes. Node 1 needed two synchronous standbys. */
export function fiveNodes(tags: Readonly<Record<number, Partial<Tags>>> = {}): ClusterState {
  return sealingState({
    members: membersById(...[1, 2, 3, 4, 5].map((id) => member(id, { tags: tags[id] ?? {} }))),
    rules: [rule([2, 3, 4, 5], 2)],
  });
}
